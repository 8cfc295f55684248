"""Asks conntrack for the connections of some IPVS destinations. Calls block.

With NAT, IPVS makes the destination the source of an entry's replies (``ip_vs_update_conntrack`` in ip_vs_nfct.c). The entries
of routed and tunnelled connections do not name it.
"""

from contextlib import suppress
from functools import partial
from time import monotonic  # noqa: TID251 - this is a driver
from typing import Final

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.kernel_calls.conntrack import open_netfilter
from pyminuteman.host.kernel_calls.nfnetlink import Ends, TCPState
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.sysctls import kernel_version, read_sysctl
from pyminuteman.ipvs import ForwardingMethod, IPVSError, NetlinkBackend, Protocol
from pyminuteman.ipvs.connections import HANDSHAKE_SECONDS, Connection
from pyminuteman.ipvs.searching.tracked import IsEnough, RowKey, Rows, Tracked

_SECONDS_MAX: Final = 10.0
"""Half a million entries take a few seconds, even if the kernel filters none of them."""
_HANDSHAKES: Final = (TCPState.SYN_SENT, TCPState.SYN_RECV)
_FILTERS_REPLIES_SINCE: Final = (5, 16)
"""Earlier kernels may parse the reply tuple with the other's flags (Linux commit ad81d4daf6a3), and list nothing."""


class TrackingBackend(NetlinkBackend):
    """The kernel's IPVS table, with conntrack for :mod:`pyminuteman.ipvs.searching.search`."""

    def __init__(self, netns: str | None = None) -> None:
        super().__init__(netns=netns)
        self._netns = netns

    def tracked_connections(self, rows: Rows, is_enough: IsEnough | None = None) -> dict[RowKey, Tracked]:
        """What conntrack has of these destinations. It opens its own sockets, so any thread may call it."""
        found: dict[RowKey, Tracked] = {}
        with suppress(OSError, HostSetupError, IPVSError):  # the answer then stays incomplete, and the caller reads the list
            in_namespace(self._netns, partial(_track, rows, found, is_enough))
        return found


def _track(rows: Rows, found: dict[RowKey, Tracked], is_enough: IsEnough | None) -> None:
    if read_sysctl("net.ipv4.vs.conntrack") != "1":
        return
    by_family: dict[int, dict[Ends, RowKey]] = {}
    for row, (key, destination) in rows.items():
        if key.protocol is Protocol.TCP and destination.forward is ForwardingMethod.MASQUERADE:
            ends = nfnetlink.pack_ends((key.address, key.port), (destination.address, destination.port))
            found[row] = Tracked()
            by_family.setdefault(key.family, {})[ends] = row
    for family, wanted in by_family.items():
        _list(family, wanted, found, is_enough)
    # The counters come last. A connection that ends meanwhile would otherwise seem to be missing.
    with NetlinkBackend() as table:
        for key in {rows[row][0] for row in found}:
            for destination, numbers in table.statistics(key)[key].destinations.items():
                if tracked := found.get((key.packed, destination.key)):
                    tracked.counted = numbers.connections


def _list(family: int, wanted: dict[Ends, RowKey], found: dict[RowKey, Tracked], is_enough: IsEnough | None) -> None:
    deadline = monotonic() + _SECONDS_MAX
    request = nfnetlink.list_connections(family, wanted, by_server=kernel_version() >= _FILTERS_REPLIES_SINCE)
    ends_of = nfnetlink.ENDS[family].unpack_from
    timeouts = {state: _timeout(state) for state in _HANDSHAKES}
    with open_netfilter(None) as netfilter:
        for count, payload in enumerate(netlink.answers(netfilter, request)):
            if count % 1000 == 0 and monotonic() > deadline:
                raise TimeoutError
            row = wanted.get(ends_of(payload))
            if row is None:
                continue
            if nfnetlink.IN_TIME_WAIT in payload:  # most are, and decoding one takes ten times as long
                found[row].ended += 1
                continue
            entry = nfnetlink.tcp_entry_of(payload)
            if entry is None:
                continue
            connection = _connection_of(entry, timeouts)
            if connection is None:
                found[row].ended += 1
                continue
            found[row].open.append(connection)
            if is_enough is not None and is_enough(row, connection):  # decoding 10,000 more would take a second
                del wanted[ends_of(payload)]
            if not wanted:
                return


def _connection_of(entry: nfnetlink.TCPEntry, timeouts: dict[TCPState, int]) -> Connection | None:
    """The entry in the terms of IPVS; None if the connection has ended."""
    state, seconds = entry.state.name, entry.seconds_left
    if entry.is_reset_handshake:  # IPVS has ignored the reset, but nothing more can follow
        state, seconds = "SYN_RECV", 0
    elif entry.state is TCPState.CLOSE:
        return None
    elif entry.state in timeouts:  # IPVS has one state for both halves of the handshake
        state, seconds = "SYN_RECV", HANDSHAKE_SECONDS - (timeouts[entry.state] - seconds)
    flow = entry.flow
    return Connection(
        "TCP", *flow.client, *flow.target, *flow.server, state, seconds, seen_as=flow.seen_as, is_answered=flow.has_reply
    )


def _timeout(state: TCPState) -> int:
    return int(read_sysctl(f"net.netfilter.nf_conntrack_tcp_timeout_{state.name.lower()}") or 0)
