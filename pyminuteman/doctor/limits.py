"""Checks the sizes of kernel tables, how long IPVS keeps idle connections, and VIPs that share a backend.

The tables are those of ports, conntrack, IPVS, neighbours, file descriptors and iptables.
"""

import resource
from collections.abc import Iterable
from typing import Final

from pyminuteman._util.strings import counted
from pyminuteman.host import idle_timeout
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.firewall import IPTablesEngine, NftEngine, engines_with_rules
from pyminuteman.host.filter.sets import Listed, Parts
from pyminuteman.host.filter.shared_backends import describe_sharing
from pyminuteman.host.filter.step import read_table
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.sysctls import read_sysctl
from pyminuteman.host.tools import find
from pyminuteman.ipvs import IPVSError, IPVSTable, IPVSUnavailableError, NotPermitted, Scope
from pyminuteman.ipvs.statistics import count_entries

TIME_WAIT_SECONDS: Final = 60
"""How long a socket that closed first keeps its port (TCP_TIMEWAIT_LEN in include/net/tcp.h)."""
_FORWARDED_TIME_WAIT_SECONDS: Final = 120
"""How long IPVS (tcp_timeouts in ip_vs_proto_tcp.c) and, by default, conntrack remember a closed connection."""
CONNTRACK_LEAST: Final = 65536
"""With 8,192 entries, the kernel's choice for 1 GiB of memory, 68 new connections a second fill the table."""
DESCRIPTORS_LEAST: Final = 4096
"""Enough for 1,000 concurrent health checks, streams and API clients; most systems default to 1,024."""
_ALMOST_FULL: Final = 0.75
_FULL: Final = 0.95
_PORTS_USUAL: Final = 28232
_WHY_PORTS: Final = (
    "each connection to a VIP uses a local port on the client's host, and the port stays in use for a while after the "
    f"connection ends. This limits the rate of new connections from one host to one VIP port. The {_PORTS_USUAL} ports "
    f"of 32768-60999 allow {_PORTS_USUAL // TIME_WAIT_SECONDS} a second during the socket's TIME_WAIT of "
    f"{TIME_WAIT_SECONDS} s, and {_PORTS_USUAL // _FORWARDED_TIME_WAIT_SECONDS} a second during the "
    f"{_FORWARDED_TIME_WAIT_SECONDS} s for which IPVS and conntrack remember a connection"
)
_WHY_CONNTRACK: Final = (
    "each masqueraded connection uses an entry until two minutes after it ends. When the table is full, the kernel drops "
    "the packets of new connections"
)
_ENTRIES_PER_BUCKET_MAX: Final = 8
_BUCKET_BITS_MAX: Final = 20
"""The most that every kernel accepts (ip_vs_conn_init in ip_vs_conn.c)."""
_WHY_BUCKETS: Final = "IPVS searches one bucket for each packet, so crowded buckets slow all of this host's traffic down"
_WHY_NEIGHBOURS: Final = (
    "all namespaces and containers share one neighbour table. When it has more than gc_thresh3 entries, the kernel "
    "drops packets to new neighbours, and live nodes are marked down"
)
_WHY_DESCRIPTORS: Final = (
    "each health check, stream and API client uses one of the daemon's file descriptors. When none is left, health "
    "checks cannot run"
)
IPTABLES_MANY_VIPS: Final = 100
"""From about here on, a new connection costs more through iptables' rules than through HAProxy. At 300 its cost has doubled."""
_WHY_IPTABLES: Final = (
    "iptables has several rules for each VIP, and tries them one by one. With 300 VIPs, a new connection to one of them takes "
    "twice the processor time that it takes with one. With 1,000, a connection to the host's own address takes more than "
    "twice as much too. nftables looks VIPs up in sets"
)
_WHY_SHARED: Final = (
    "if a client reaches one backend through two VIPs from the same source port, IPVS gives all replies to one of the two "
    "connections, and the other hangs. Only the rules for nftables can correct that"
)
_MOVE_TO_NFTABLES: Final = 'make sure that host.masquerade is not "iptables", and restart the daemon, which moves the rules'


def connection_rate(first_port: int, last_port: int, seconds: float) -> float:
    """Sustainable connections per second from one host to one endpoint, if each holds a port for ``seconds``."""
    return (last_port - first_port + 1) / seconds


def check_ports(netns: str | None = None) -> Finding:
    """Check the connection rate that the local port range allows."""
    words = (read_sysctl("net.ipv4.ip_local_port_range", netns) or "").split()
    if len(words) != 2 or not all(word.isdigit() for word in words):  # noqa: PLR2004 - first and last
        return Finding("limits.ports", Severity.INFO, "the range of local ports could not be read", _WHY_PORTS)
    first, last = map(int, words)
    remembered = int(read_sysctl("net.netfilter.nf_conntrack_tcp_timeout_time_wait", netns) or _FORWARDED_TIME_WAIT_SECONDS)
    safe_rate = connection_rate(first, last, max(remembered, _FORWARDED_TIME_WAIT_SECONDS))
    max_rate = connection_rate(first, last, TIME_WAIT_SECONDS)
    what = (
        f"ports {first}-{last} allow at least {int(safe_rate)} new connections a second to one VIP port, and at most "
        f"{int(max_rate)} if the client closes first"
    )
    if last - first + 1 < _PORTS_USUAL:
        fix = 'sysctl -w net.ipv4.ip_local_port_range="32768 60999"; or have clients keep their connections'
        return Finding("limits.ports", Severity.WARNING, what, _WHY_PORTS, fix)
    return Finding("limits.ports", Severity.OK, what, _WHY_PORTS)


def check_conntrack(netns: str | None = None) -> Finding:
    """Check the size and usage of the connection tracking table."""
    limit, count = (read_sysctl(f"net.netfilter.nf_conntrack_{name}", netns) for name in ("max", "count"))
    if limit is None or count is None or not (limit.isdigit() and count.isdigit()):
        return Finding("limits.conntrack", Severity.INFO, "connections are not tracked here (yet)", _WHY_CONNTRACK)
    used = int(count) / int(limit) if int(limit) else 0.0  # 0: without a limit
    what = f"{count} of {limit} tracked connections ({used:.0%}); enough for {int(limit) / 120:.0f} new connections a second"
    wanted = max(CONNTRACK_LEAST * 4, int(limit) * 2)
    fix = f"sysctl -w net.netfilter.nf_conntrack_max={wanted} (an entry takes about 320 bytes)"
    if used > _FULL:
        return Finding("limits.conntrack", Severity.ERROR, what, _WHY_CONNTRACK, fix)
    if used > _ALMOST_FULL or 0 < int(limit) < CONNTRACK_LEAST:
        return Finding("limits.conntrack", Severity.WARNING, what, _WHY_CONNTRACK, fix)
    return Finding("limits.conntrack", Severity.OK, what, _WHY_CONNTRACK)


def check_buckets(netns: str | None = None) -> Finding | None:
    """Compare the entries of IPVS with the size of its hash table."""
    try:
        with IPVSTable(scope=Scope.services(()), netns=netns) as table:
            entries, buckets = count_entries(table.statistics()), table.information().connection_table_size
    except IPVSError:  # other findings report that
        return None
    what = f"IPVS has {entries} connections in {buckets} buckets"
    bits = min(_BUCKET_BITS_MAX, (2 * entries).bit_length())
    if entries <= _ENTRIES_PER_BUCKET_MAX * buckets or buckets >= 1 << bits:
        return Finding("limits.buckets", Severity.OK, what, _WHY_BUCKETS)
    fix = f"echo 'options ip_vs conn_tab_bits={bits}' > /etc/modprobe.d/ip_vs-buckets.conf, and reboot"
    return Finding("limits.buckets", Severity.WARNING, what, _WHY_BUCKETS, fix)


def check_neighbours(nodes: int, netns: str | None = None) -> Finding:
    """Check that the neighbour table fits the current neighbours and a cluster of ``nodes`` (0: unknown)."""
    limit = read_sysctl("net.ipv4.neigh.default.gc_thresh3", netns)
    if limit is None or not limit.isdigit():
        what = "the size of the neighbour table is shown in the host's own namespace only"
        return Finding("limits.neighbours", Severity.INFO, what, _WHY_NEIGHBOURS)
    used = in_namespace(netns, _neighbours)
    needed = max(used, nodes)
    what = f"{used} neighbours, and room for {limit} on the whole machine"
    if needed > _ALMOST_FULL * int(limit):
        large = max(4096, 1 << (4 * needed).bit_length())
        fix = "sysctl -w " + " ".join(f"net.ipv4.neigh.default.gc_thresh{n}={large * n // 3}" for n in (3, 2, 1))
        cluster = f"; the cluster has {nodes} nodes" if nodes > used else ""
        return Finding("limits.neighbours", Severity.WARNING, what + cluster, _WHY_NEIGHBOURS, fix)
    return Finding("limits.neighbours", Severity.OK, what, _WHY_NEIGHBOURS)


def _neighbours() -> int:
    try:
        with open("/proc/thread-self/net/arp", encoding="ascii", errors="replace") as lines:  # noqa: PTH123 - a file of the kernel
            return max(0, sum(1 for _ in lines) - 1)
    except OSError as error:
        raise HostSetupError("neighbours", f"the table of neighbours cannot be read: {error.strerror}") from error


def check_descriptors() -> Finding:
    """Check the open file limit of a daemon started from this process."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]  # the hard limit
    how_many = "without limit" if limit == resource.RLIM_INFINITY else f"up to {limit}"
    what = f"a daemon that is started here may open files {how_many}"
    if limit != resource.RLIM_INFINITY and limit < DESCRIPTORS_LEAST:
        fix = "LimitNOFILE=65536 in the service's unit; or, as root, ulimit -n 65536"
        return Finding("limits.descriptors", Severity.WARNING, what, _WHY_DESCRIPTORS, fix)
    return Finding("limits.descriptors", Severity.OK, what, _WHY_DESCRIPTORS)


def check_idle_connections(configured_seconds: int, netns: str | None = None) -> Finding:
    """Compare IPVS's timeout for idle TCP connections with the first keepalive.

    ``configured_seconds`` is 0 if the daemon sets none.
    """
    identity = "limits.idle"
    try:
        with IPVSTable(scope=Scope.services(()), netns=netns) as table:
            timeout = configured_seconds or table.timeouts().tcp
    except IPVSUnavailableError, NotPermitted:  # other findings report these
        timeout = configured_seconds or idle_timeout.DEFAULT_SECONDS
    keepalive = int(read_sysctl("net.ipv4.tcp_keepalive_time", netns) or 0)
    if not keepalive:
        return Finding(identity, Severity.INFO, "the time of TCP's first keepalive could not be read", idle_timeout.WHY)
    what = f"IPVS forgets an idle TCP connection after {timeout} s, and TCP's first keepalive comes after {keepalive} s"
    if keepalive < timeout:
        return Finding(identity, Severity.OK, what, idle_timeout.WHY)
    cure = (
        f"set ipvs.tcp_timeout_seconds = {idle_timeout.timeout_above(keepalive)}, "
        f"or: sysctl -w net.ipv4.tcp_keepalive_time={max(1, timeout * 2 // 3)}"
    )
    if timeout >= idle_timeout.DEFAULT_SECONDS:  # the kernel's default; a finding without a fix is shown only with --all
        return Finding(identity, Severity.INFO, what, f"{idle_timeout.WHY}. If you have such clients, {cure}")
    return Finding(identity, Severity.WARNING, what, idle_timeout.WHY, cure)


def all_limits(nodes: int, netns: str | None = None) -> Iterable[Finding]:
    """Run all limit checks."""
    yield check_ports(netns)
    yield check_conntrack(netns)
    if buckets := check_buckets(netns):
        yield buckets
    try:
        yield check_neighbours(nodes, netns)
    except HostSetupError as error:
        yield Finding("limits.neighbours", Severity.INFO, error.reason, _WHY_NEIGHBOURS)
    yield check_descriptors()


def check_iptables(parts: Parts, netns: str | None = None) -> Finding | None:
    """Advise nftables if iptables has rules for many VIPs; None if it has none of ours.

    ``parts`` are the rules that nftables would have to take over.
    """
    if not parts:
        return None  # this set-up has no rules, so any that exist are another's
    # Not by the settings: with "auto", the daemon may have chosen iptables before nftables was installed.
    if "iptables" not in engines_with_rules(netns):
        return None
    count = _vip_count(IPTablesEngine(netns).left())
    what = f"iptables has rules for {counted(count, 'VIP')}"
    if count < IPTABLES_MANY_VIPS:
        return Finding("limits.iptables", Severity.OK, what, _WHY_IPTABLES)
    what += " and tries them one by one, which slows down new connections, even those that go to no VIP"
    return Finding("limits.iptables", Severity.INFO, what, _WHY_IPTABLES, _way_to_nftables(parts, netns))


def check_shared_backends(parts: Parts, netns: str | None = None) -> Finding | None:
    """Name the VIPs that iptables masquerades, and that share a backend; None if it has no rules of ours."""
    if not parts.masquerade:
        return None
    if "iptables" not in engines_with_rules(netns):
        return None
    identity = "limits.shared_backends"
    what = describe_sharing(read_table(netns), IPTablesEngine(netns).left())
    if not what:
        return Finding(identity, Severity.OK, "no two VIPs share a backend", _WHY_SHARED)
    fix = f"give each VIP its own port on the backend, or change the packet filter; {_way_to_nftables(parts, netns)}"
    return Finding(identity, Severity.WARNING, what, _WHY_SHARED, fix)


def _vip_count(content: Listed) -> int:
    # Only the guard has a rule for each port. Without it, the addresses are all that is listed.
    return max(len(content.ports), len(content.addresses) + len(content.shared))


def _way_to_nftables(parts: Parts, netns: str | None) -> str:
    if find("nft") is None:
        return f"install nftables (apt-get install nftables, or dnf install nftables), {_MOVE_TO_NFTABLES}"
    if refusal := NftEngine(netns).probe(parts):
        return f"nftables would be faster, but does not work here ({refusal}); use a kernel that has nf_tables with NAT"
    return f"nftables works here: {_MOVE_TO_NFTABLES}"
