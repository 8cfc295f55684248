"""What the kernel knows of a request that hangs. A run may never repeat it, so it is read while the request is still open."""

from pathlib import Path

from pyminuteman.addresses import format_endpoint
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.kernel_calls.conntrack import open_netfilter
from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint
from pyminuteman.ipvs.connections import parse_connections


def entries_of(client: RawEndpoint, vip: RawEndpoint) -> list[str]:
    """The entries of a connection in the caller's network namespace, in words. A table that cannot be read is named too."""
    lines: list[str] = []
    for table, read in ("conntrack", _in_conntrack), ("IPVS", _in_ipvs):
        try:
            lines += [f"{table}: {entry}" for entry in read(client, vip)]
        except OSError as error:
            lines.append(f"{table}: cannot be read: {error.strerror or error}")
    return lines


def _in_conntrack(client: RawEndpoint, vip: RawEndpoint) -> list[str]:
    """The kernel finds an entry by either direction, so this also shows one that takes the request for its reply."""
    with open_netfilter(None) as netfilter:
        try:
            entry = nfnetlink.tcp_entry_of(netlink.ask(netfilter, nfnetlink.get_connection(client, vip))[0])
        except FileNotFoundError:
            return []
    if entry is None:
        return []
    flow = entry.flow
    request, reply = _path(flow.client, flow.target), _path(flow.server, flow.seen_as or flow.client)
    return [f"{request}, replies {reply}, {entry.state.name} {entry.seconds_left}{'' if flow.has_reply else ', unreplied'}"]


def _in_ipvs(client: RawEndpoint, vip: RawEndpoint) -> list[str]:
    with Path("/proc/thread-self/net/ip_vs_conn").open(encoding="ascii") as lines:
        rows = parse_connections(lines)
        return [str(row) for row in rows if (row.client, row.client_port, row.virtual, row.virtual_port) == (*client, *vip)]


def _path(source: RawEndpoint, target: RawEndpoint) -> str:
    return f"{format_endpoint(*source)} > {format_endpoint(*target)}"
