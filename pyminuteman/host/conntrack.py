"""Sockets of netfilter's netlink family, and deleting conntrack entries through them. Calls block."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable
from contextlib import suppress

from pyminuteman.host import netlink, nfnetlink
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.nfnetlink import Flow, RawEndpoint


def open_netfilter(netns: str | None) -> socket.socket:
    """Open a socket of netfilter's family, like :func:`netlink.open_socket`."""
    return netlink.open_socket(netlink.NETFILTER, netns)


def load_module(netns: str | None = None) -> None:
    """Make the kernel load nf_conntrack_netlink now (nfnetlink_rcv_msg). The first rescue would wait up to 0.3 s for that."""
    with suppress(OSError, HostSetupError), open_netfilter(netns) as netfilter:  # the first deletion reports what is wrong
        netlink.ask(netfilter, nfnetlink.count_flows())


def delete_flows(
    family: int,
    protocol: int,
    is_stale: Callable[[Flow], bool],
    targets: Iterable[RawEndpoint],
    *,
    unanswered: bool,
    netns: str | None = None,
) -> list[Flow]:
    """Delete the stale entries of these targets, and return them. With ``unanswered``, only those without a reply.

    Raises:
        HostSetupError: The kernel refused, or did not answer.
    """
    wanted, ends_of = set(map(nfnetlink.pack_ends, targets)), nfnetlink.ENDS[family].unpack_from
    try:
        with open_netfilter(netns) as netfilter:
            listed = netlink.answers(netfilter, nfnetlink.list_flows(family, protocol, unanswered=unanswered))
            # Decoding all that a busy host lists would take seconds.
            listed = (payload for payload in listed if ends_of(payload)[:2] in wanted and nfnetlink.IN_TIME_WAIT not in payload)
            flows = filter(None, (nfnetlink.flow_of(nfnetlink.attributes_of_message(payload)) for payload in listed))
            stale = [
                flow for flow in flows if flow.protocol == protocol and not (unanswered and flow.has_reply) and is_stale(flow)
            ]
            return [flow for flow in stale if _delete(netfilter, flow, unanswered=unanswered)]
    except OSError as error:
        reason = f"its entries cannot be deleted, so some flows stay with a backend that is out: {error.strerror or error}"
        raise HostSetupError("conntrack", reason, "modprobe nf_conntrack_netlink") from error


def _delete(netfilter: socket.socket, flow: Flow, *, unanswered: bool) -> bool:
    """Return False if the entry stays. The kernel cannot delete on a condition, so it is asked again at the last moment."""
    with suppress(FileNotFoundError):  # it has ended meanwhile
        for payload in netlink.ask(netfilter, nfnetlink.get_flow(flow)) if unanswered else ():
            present = nfnetlink.flow_of(nfnetlink.attributes_of_message(payload))
            if present is not None and present.has_reply:  # its handshake has completed since the listing
                return False
        netlink.ask(netfilter, nfnetlink.delete_flow(flow))
    return True
