"""A DNS server for the names of VIPs. A name is published when the kernel has its VIP."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.controller.event_log import Emit
from pyminuteman.errors import ConfigurationError
from pyminuteman.nurseries import open_background
from pyminuteman.strings import abbreviate
from pyminuteman.vips.allocation import DEFAULT_ZONE
from pyminuteman.vips.desired import DesiredState, NameRecord
from pyminuteman.vips.dns_forwarder import Forwarder

_MAX_REPORTED: Final = 20
_RETRY_SECONDS: Final = 2.0


class NameServer:
    """The daemon's DNS server.

    A name too long for the zone is reported once, and does not affect others. A port that cannot be bound is reported once and
    retried.

    Raises:
        ConfigurationError: The zone is invalid.
    """

    def __init__(self, bind: Endpoint, zone: str, emit: Emit, *, forward: bool = False) -> None:
        from pyminuteman.vips.dns import Responder, ZoneConfig  # noqa: PLC0415 - needs dnspython, and only here
        from pyminuteman.vips.dns_server import DNSServer  # noqa: PLC0415

        self._responder = Responder(ZoneConfig(zone=zone, aliases=(DEFAULT_ZONE,), nameserver_addresses=(bind.address,)))
        self._server = DNSServer(self._responder, [bind])
        self._server.forwarder = Forwarder() if forward else None
        self._zone, self._emit = zone, emit
        self._too_long: set[str] = set()
        self._not_listening = ""
        self._published: Mapping[str, NameRecord] | None = None

    def publish(self, state: DesiredState) -> None:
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
        try:
            await self._server.run(task_status=task_status)
        except ConfigurationError as error:
            # The server does not know the daemon's name for the setting.
            reason = self._not_listening = f"names.dns_bind: {error.reason}"
            self._emit("host", f"DNS queries are not answered yet: {reason}", {"reason": reason})
        task_status.started(())
        async with trio.open_nursery() as nursery:
            while self._not_listening:
                await trio.sleep(_RETRY_SECONDS)
                with suppress(ConfigurationError):
                    await nursery.start(self._server.run)
                    self._not_listening = ""


@asynccontextmanager
async def open_names(
    bind: Endpoint | None, zone: str, emit: Emit, *, forward: bool = False
) -> AsyncIterator[NameServer | None]:
    """Run a :class:`NameServer` in the background; yield None if ``bind`` is None."""
    if bind is None:
        yield None
        return
    server = NameServer(bind, zone, emit, forward=forward)
    async with open_background() as nursery:
        await nursery.start(server.run)
        yield server
