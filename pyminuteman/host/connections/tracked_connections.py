"""Asks conntrack for the connections of some IPVS destinations. Calls block.

With NAT, IPVS makes the destination the source of an entry's replies (``ip_vs_update_conntrack`` in ip_vs_nfct.c). The entries
of routed and tunnelled connections do not name it.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from time import monotonic  # noqa: TID251 - this is a driver
from typing import Final, override

from pyminuteman._util.port_ranges import has_port
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.kernel_calls.conntrack import open_netfilter
from pyminuteman.host.kernel_calls.nfnetlink import Ends, TCPState
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.sysctls import kernel_version, read_sysctl
from pyminuteman.ipvs import (
    ForwardingMethod,
    IPVSError,
    NetlinkBackend,
    NoSuchService,
    Protocol,
    Service,
    ServiceKey,
    ServiceStatistics,
)
from pyminuteman.ipvs.connections import HANDSHAKE_SECONDS, Connection
from pyminuteman.ipvs.port_groups import Groups, PortGroup, with_twins
from pyminuteman.ipvs.searching.tracked import IsEnough, RowKey, Rows, Tracked
from pyminuteman.ipvs.service import key_of
from pyminuteman.ipvs.statistics import ByService

_SECONDS_MAX: Final = 10.0
"""Half a million entries take a few seconds, even if the kernel filters none of them."""
_HANDSHAKES: Final = (TCPState.SYN_SENT, TCPState.SYN_RECV)
_FILTERS_REPLIES_SINCE: Final = (5, 16)
"""Earlier kernels may parse the reply tuple with the other's flags (Linux commit ad81d4daf6a3), and list nothing."""
_NO_PORT: Final = bytes(2)

type _AtAnyPort = dict[Ends, list[tuple[PortGroup, RowKey]]]
"""The destinations of services with several ports, by their ends without the ports."""


class TrackingBackend(NetlinkBackend):
    """The kernel's IPVS table, with conntrack for :mod:`pyminuteman.ipvs.searching.search`.

    The twins in ``known`` count as parts of their services (:mod:`pyminuteman.ipvs.port_groups`).
    """

    def __init__(self, netns: str | None = None, known: Callable[[], Groups] = dict) -> None:
        super().__init__(netns=netns)
        self._netns, self.known = netns, known

    def groups(self) -> Groups:
        return self.known()

    @override
    def statistics(self, key: ServiceKey | Service | None = None) -> ByService[ServiceStatistics]:
        found, groups = super().statistics(key), self.known()
        if key is None:
            return with_twins(found, groups.values()) if groups else found
        if group := groups.get(key_of(key)):
            with suppress(NoSuchService):
                return with_twins(found | super().statistics(group.twin), [group])
        return found

    @override
    def service_statistics(self) -> ByService[ServiceStatistics]:
        found, groups = super().service_statistics(), self.known()
        return with_twins(found, groups.values()) if groups else found

    def tracked_connections(self, rows: Rows, is_enough: IsEnough | None = None) -> dict[RowKey, Tracked]:
        """What conntrack has of these destinations. It opens its own sockets, so any thread may call it."""
        found: dict[RowKey, Tracked] = {}
        with suppress(OSError, HostSetupError, IPVSError):  # the answer then stays incomplete, and the caller reads the list
            in_namespace(self._netns, partial(_track, rows, found, self.known(), is_enough))
        return found


def _track(rows: Rows, found: dict[RowKey, Tracked], groups: Groups, is_enough: IsEnough | None) -> None:
    if read_sysctl("net.ipv4.vs.conntrack") != "1":
        return
    by_family: dict[int, dict[Ends, RowKey]] = {}
    at_any_port: _AtAnyPort = {}
    for row, (key, destination) in rows.items():
        if key.protocol is Protocol.TCP and destination.forward is ForwardingMethod.MASQUERADE:
            ends = nfnetlink.pack_ends((key.address, key.port), (destination.address, destination.port))
            found[row] = Tracked()
            by_family.setdefault(key.family, {})[ends] = row
            if key in groups and destination.port == key.port:
                place = nfnetlink.pack_ends((key.address, 0), (destination.address, 0))
                at_any_port.setdefault(place, []).append((groups[key], row))
    for family, wanted in by_family.items():
        _list(family, wanted, at_any_port, found, is_enough)
    # The counters come last. A connection that ends meanwhile would otherwise seem to be missing.
    with TrackingBackend(known=lambda: groups) as table:
        for key in {rows[row][0] for row in found}:
            for destination, numbers in table.statistics(key)[key].destinations.items():
                if tracked := found.get((key.packed, destination.key)):
                    tracked.counted = numbers.connections


def _at_further_port(ends: Ends, at_any_port: _AtAnyPort) -> tuple[RowKey | None, int]:
    """The destination whose service has this port besides its first, and that first port."""
    target, port, server, _ = ends
    for group, row in at_any_port.get((target, _NO_PORT, server, _NO_PORT), ()):
        if has_port(group.ranges, int.from_bytes(port)):
            return row, group.key.port
    return None, 0


def _list(
    family: int, wanted: dict[Ends, RowKey], at_any_port: _AtAnyPort, found: dict[RowKey, Tracked], is_enough: IsEnough | None
) -> None:
    deadline, undecided = monotonic() + _SECONDS_MAX, set(wanted.values())
    request = nfnetlink.list_connections(family, [*wanted, *at_any_port], by_server=kernel_version() >= _FILTERS_REPLIES_SINCE)
    ends_of = nfnetlink.ENDS[family].unpack_from
    timeouts = {state: _timeout(state) for state in _HANDSHAKES}
    with open_netfilter(None) as netfilter:
        for count, payload in enumerate(netlink.answers(netfilter, request)):
            if count % 1000 == 0 and monotonic() > deadline:
                raise TimeoutError
            row, first_port = wanted.get(ends_of(payload)), 0
            if row is None and at_any_port:
                row, first_port = _at_further_port(ends_of(payload), at_any_port)
            if row is None or row not in undecided:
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
            found[row].open.append(replace(connection, first_port=first_port) if first_port else connection)
            if is_enough is not None and is_enough(row, connection):  # decoding 10,000 more would take a second
                undecided.remove(row)
            if not undecided:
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
