"""Sockets of netfilter's netlink family, and deleting conntrack entries through them. Calls block."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from pyminuteman.forks import close_on_fork
from pyminuteman.host import nfnetlink
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.namespaces import in_namespace
from pyminuteman.host.nfnetlink import Flow

DATAGRAM_MAX_BYTES: Final = 65536
_NETLINK_NETFILTER: Final = 12
_TIMEOUT_SECONDS: Final = 5.0


def open_netfilter(netns: str | None) -> socket.socket:
    """Open a socket in a network namespace.

    Raises:
        OSError: The kernel has no nfnetlink.
        HostSetupError: The namespace cannot be entered.
    """
    opened = in_namespace(netns, lambda: socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER))
    opened.settimeout(_TIMEOUT_SECONDS)
    return close_on_fork(opened)


def ask(netfilter: socket.socket, request: bytes) -> None:
    """Send a request that asks for an acknowledgement, and raise OSError if the kernel refuses it."""
    for _ in _answers(netfilter, request):
        pass


def _answers(netfilter: socket.socket, request: bytes) -> Iterator[bytes]:
    netfilter.send(request)
    while True:
        for kind, payload in nfnetlink.messages(netfilter.recv(DATAGRAM_MAX_BYTES)):
            if kind not in {nfnetlink.ERROR, nfnetlink.DONE}:
                yield payload
            elif errno := nfnetlink.errno_of(payload):
                raise OSError(errno, os.strerror(errno))
            else:
                return


def delete_flows(
    family: int, protocol: int, is_stale: Callable[[Flow], bool], *, unanswered: bool, netns: str | None = None
) -> list[Flow]:
    """Delete the stale entries of a protocol, and return them. With ``unanswered``, only those that never saw a reply.

    Raises:
        HostSetupError: The kernel refused, or did not answer.
    """
    try:
        with open_netfilter(netns) as netfilter:
            listed = _answers(netfilter, nfnetlink.list_flows(family, protocol, unanswered=unanswered))
            flows = filter(None, (nfnetlink.flow_of(nfnetlink.attributes_of_message(payload)) for payload in listed))
            stale = [
                flow for flow in flows if flow.protocol == protocol and not (unanswered and flow.has_reply) and is_stale(flow)
            ]
            for flow in stale:
                with suppress(FileNotFoundError):  # it has ended meanwhile
                    ask(netfilter, nfnetlink.delete_flow(flow))
    except OSError as error:
        reason = f"its entries cannot be deleted, so some flows stay with a backend that is out: {error.strerror or error}"
        raise HostSetupError("conntrack", reason, "modprobe nf_conntrack_netlink") from error
    return stale
