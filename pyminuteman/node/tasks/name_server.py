"""A DNS server for the names of VIPs. A name is published when the kernel has its VIP."""

from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from typing import Final

import trio

from pyminuteman._system.listening import HELD_SOCKETS, HeldSockets
from pyminuteman._util.nurseries import open_background
from pyminuteman._util.strings import abbreviate
from pyminuteman.addresses import Endpoint
from pyminuteman.controller.event_log import Emit
from pyminuteman.dns_server.errors import PortTaken
from pyminuteman.dns_server.forwarder import Forwarder
from pyminuteman.errors import ConfigurationError
from pyminuteman.vips.naming.allocation import DEFAULT_ZONE
from pyminuteman.vips.table.desired import DesiredState, NameRecord

_MAX_REPORTED: Final = 20
_RETRY_SECONDS: Final = 2.0
_STARTING_SECONDS: Final = 10.0
"""How long queries wait for the first names: as long as glibc keeps asking."""


class NameServer:
    """The daemon's DNS server.

    A name too long for the zone is reported once, and does not affect others. A port that cannot be bound is reported once and
    retried, unless another program has it: that program must get it back after a pause.

    Raises:
        ConfigurationError: The zone is invalid.
    """

    def __init__(self, bind: Endpoint, zone: str, emit: Emit, *, forward: bool = False) -> None:
        from pyminuteman.dns_server.responder import Responder, ZoneConfig  # noqa: PLC0415 - needs dnspython, and only here
        from pyminuteman.dns_server.server import DNSServer  # noqa: PLC0415

        self._responder = Responder(ZoneConfig(zone=zone, aliases=(DEFAULT_ZONE,), nameserver_addresses=(bind.address,)))
        self._server = DNSServer(self._responder, [bind])
        self._server.forwarder = Forwarder() if forward else None
        self._server.inherited, self._server.on_bound = HELD_SOCKETS.get(HeldSockets((), tuple))
        self._has_names = trio.Event()
        self._zone, self._emit = zone, emit
        self._too_long: set[str] = set()
        self._not_listening = ""
        self._published: Mapping[str, NameRecord] | None = None

    @property
    def names(self) -> Mapping[str, NameRecord]:
        return self._published or {}

    def publish(self, state: DesiredState) -> None:
        self._has_names.set()
        if state.names is self._published:  # as nearly always: names stay while backends come and go
            return
        self._published = state.names
        now = set(self._responder.publish(state.names))
        for name in sorted(now - self._too_long)[:_MAX_REPORTED]:
            text = f"{name}.{self._zone} is too long for a DNS name, so it cannot be resolved"
            self._emit("refused", text, {"name": name, "reason": "too long"})
        self._too_long = now

    def problems(self) -> Iterator[tuple[str, str]]:
        if self._not_listening:
            yield "dns", f"DNS queries are not answered: {self._not_listening}"
        if self._too_long:
            yield "dns", f"{abbreviate(sorted(self._too_long))} is too long for DNS. Shorten the name, or names.zone"

    def metrics(self) -> dict[str, float]:
        queries = self._responder.counters
        counted = {f"queries_{outcome}": count for outcome, count in queries.items() if outcome != "truncated"}
        counted |= {"truncated": queries["truncated"], **self._server.counters, **self._server.forwarding}
        return {f"{name}_total": count for name, count in counted.items()}

    async def run(self, *, task_status: trio.TaskStatus[tuple[Endpoint, ...]]) -> None:
        """Serve until cancelled. Counts as started even if the first bind fails: VIPs work without names."""
        self._server.hold_until(self._has_names, _STARTING_SECONDS)
        async with trio.open_nursery() as nursery:
            is_settled = await self._listen(nursery)
            task_status.started(() if self._not_listening else self._server.endpoints)
            while not is_settled:
                await trio.sleep(_RETRY_SECONDS)
                is_settled = await self._listen(nursery)

    async def _listen(self, nursery: trio.Nursery) -> bool:
        """Try to start the server. Return False if that is to be tried again."""
        try:
            await nursery.start(self._server.run)
        except ConfigurationError as error:
            is_taken = isinstance(error, PortTaken)
            # The server does not know the daemon's name for the setting.
            reason = f"names.dns_bind: {error.reason}"
            if is_taken:
                reason += ". The port is left to the program that has it. Free it or choose another, and restart this node"
            if reason != self._not_listening:
                self._emit("host", f"DNS queries are not answered yet: {reason}", {"reason": reason})
            self._not_listening = reason
            return is_taken
        self._not_listening = ""
        return True


@asynccontextmanager
async def open_names(bind: Endpoint, zone: str, emit: Emit, *, forward: bool = False) -> AsyncIterator[NameServer]:
    """Run a :class:`NameServer` in the background."""
    server = NameServer(bind, zone, emit, forward=forward)
    async with open_background() as nursery:
        await nursery.start(server.run)
        yield server
