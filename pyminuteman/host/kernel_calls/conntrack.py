"""Sockets of netfilter's netlink family, and changes to conntrack entries through them. Calls block."""

import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from errno import ENOENT, ETIME
from typing import Final

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.kernel_calls.nfnetlink import Flow, RawEndpoint

_KEPT_SECONDS: Final = 70
"""IPVS counts a reset handshake for 60 s, and its timers fire up to an eighth late."""
_MODULE: Final = "modprobe nf_conntrack_netlink"


def open_netfilter(netns: str | None) -> socket.socket:
    """Open a socket of netfilter's family, like :func:`netlink.open_socket`."""
    return netlink.open_socket(netlink.NETFILTER, netns)


def load_module(netns: str | None = None) -> None:
    """Make the kernel load nf_conntrack_netlink now (nfnetlink_rcv_msg). The first rescue would wait up to 0.3 s for that."""
    with suppress(OSError, HostSetupError), open_netfilter(netns) as netfilter:  # the first deletion reports what is wrong
        netlink.ask(netfilter, nfnetlink.count_flows())


def find_flows(
    family: int,
    protocol: int,
    is_stale: Callable[[Flow], bool],
    targets: Iterable[RawEndpoint],
    *,
    unanswered: bool,
    netns: str | None = None,
) -> list[Flow]:
    """The stale entries of these targets. With ``unanswered``, only those without a reply. Port 0 stands for all ports.

    Raises:
        HostSetupError: The kernel refused, or did not answer.
    """
    wanted = set(map(nfnetlink.pack_ends, targets))
    whole = {address for address, port in wanted if not any(port)}
    flows = _list_flows(
        family, protocol, lambda ends: ends[:2] in wanted or ends[0] in whole, unanswered=unanswered, netns=netns
    )
    return [flow for flow in flows if is_stale(flow)]


def find_masqueraded(family: int, protocol: int) -> list[Flow]:
    """The entries of IPVS to which a rule has given another source address. Raises like :func:`find_flows`."""
    flows = _list_flows(family, protocol, lambda ends: ends[:2] != ends[2:], unanswered=False, netns=None)
    return [flow for flow in flows if flow.is_masqueraded]


def _list_flows(
    family: int, protocol: int, is_wanted: Callable[[nfnetlink.Ends], bool], *, unanswered: bool, netns: str | None
) -> list[Flow]:
    ends_of = nfnetlink.ENDS[family].unpack_from
    try:
        with open_netfilter(netns) as netfilter:
            listed = netlink.answers(netfilter, nfnetlink.list_flows(family, protocol, unanswered=unanswered))
            # Decoding all that a busy host lists would take seconds.
            listed = (payload for payload in listed if is_wanted(ends_of(payload)) and nfnetlink.IN_TIME_WAIT not in payload)
            flows = filter(None, (nfnetlink.flow_of(nfnetlink.attributes_of_message(payload)) for payload in listed))
            return [flow for flow in flows if flow.protocol == protocol and not (unanswered and flow.has_reply)]
    except OSError as error:
        raise _undeletable(error) from error


def delete_flows(flows: Iterable[Flow], *, unanswered: bool, netns: str | None = None) -> list[Flow]:
    """Delete entries, and return those that are gone. With ``unanswered``, one that has had a reply by now stays.

    Raises:
        HostSetupError: The kernel refused, or did not answer.
    """
    try:
        with open_netfilter(netns) as netfilter:
            return [flow for flow in flows if _delete(netfilter, flow, unanswered=unanswered)]
    except OSError as error:
        raise _undeletable(error) from error


def _undeletable(error: OSError) -> HostSetupError:
    reason = f"conntrack's entries cannot be deleted, so some flows do not reach a working backend: {error.strerror or error}"
    return HostSetupError("conntrack", reason, _MODULE)


def _delete(netfilter: socket.socket, flow: Flow, *, unanswered: bool) -> bool:
    """Return False if the entry stays. The kernel cannot delete on a condition, so it is asked again at the last moment."""
    with suppress(FileNotFoundError):  # it has ended meanwhile
        for payload in netlink.ask(netfilter, nfnetlink.get_flow(flow)) if unanswered else ():
            present = nfnetlink.flow_of(nfnetlink.attributes_of_message(payload))
            if present is not None and present.has_reply:  # its handshake has completed since the listing
                return False
        netlink.ask(netfilter, nfnetlink.delete_flow(flow))
    return True


def keep_reset_handshakes(connections: Iterable[tuple[RawEndpoint, RawEndpoint]], netns: str | None = None) -> None:
    """Make conntrack remember half-open checks for as long as IPVS counts them, so that a drain can tell them from clients.

    Each is given by its client and its VIP. Conntrack would forget it after 10 s. IPVS deletes the entry together with its own
    (``ip_vs_conn_drop_conntrack`` in ip_vs_nfct.c).

    Raises:
        HostSetupError: The kernel refused, or did not answer.
    """
    try:
        with open_netfilter(netns) as netfilter:
            for client, target in connections:
                _keep(netfilter, client, target)
    except OSError as error:
        reason = f"conntrack cannot keep them, so they can hold a drain on a busy host for a minute: {error.strerror or error}"
        raise HostSetupError("conntrack", reason, _MODULE) from error


def _keep(netfilter: socket.socket, client: RawEndpoint, target: RawEndpoint) -> None:
    try:
        for payload in netlink.ask(netfilter, nfnetlink.get_connection(client, target)):
            entry = nfnetlink.tcp_entry_of(payload)
            if entry is not None and entry.is_reset_handshake:  # otherwise the client may have used its port again
                netlink.ask(netfilter, nfnetlink.set_timeout(entry.flow, _KEPT_SECONDS))
    except OSError as error:
        if error.errno not in {ENOENT, ETIME}:  # the entry has gone, or is going (ctnetlink_change_timeout)
            raise
