"""Notices when the host's own firewall would stop outside clients. Connections from the host itself do not show that."""

from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import Final, NoReturn

import trio

from pyminuteman.errors import MinutemanError
from pyminuteman.host.filter.watch import RulesetWatch
from pyminuteman.host.trace.outside import Way, blocked_services, devices_to_backends
from pyminuteman.ipvs import ServiceKey

_POLL_SECONDS: Final = 1.0
_PAUSE_SECONDS: Final = 4.0
"""The least time between two readings, each of which starts several programs."""
_CONFIRM_SECONDS: Final = 2.0
"""A firewall that is being reloaded drops everything for a moment, and our rule in Docker's chain is back within this time."""


class FirewallWatch:
    """Reads the firewall again whenever it changes, or the services do. For use in one trio loop.

    Attributes:
        ways: The services to look at, which the caller sets.
        blocked: Those that the firewall stops, each with the cause and the fix.
        devices: Those that lead to their IPv4 backends.
    """

    def __init__(self) -> None:
        self.ways: Mapping[ServiceKey, Way] = {}
        self.blocked: Mapping[ServiceKey, str] = {}
        self.devices: Sequence[str] = ()

    async def run(self) -> NoReturn:
        while True:
            with suppress(MinutemanError, OSError):  # what cannot be read is not known to be wrong
                await self._read_and_wait()
            await trio.sleep(_PAUSE_SECONDS)

    async def _read_and_wait(self) -> None:
        while not self.ways:
            self.blocked = {}
            self.devices = ()
            await trio.sleep(_POLL_SECONDS)
        with closing(await trio.to_thread.run_sync(RulesetWatch, None)) as watch:
            fingerprint, ways = watch.fingerprint(), self.ways
            self.devices = await trio.to_thread.run_sync(devices_to_backends, ways.values())
            blocked = await self._read(ways)
            if blocked.keys() - self.blocked.keys():
                await trio.sleep(_CONFIRM_SECONDS)
                blocked = {key: cause for key, cause in (await self._read(ways)).items() if key in blocked}
            self.blocked = blocked
            while watch.fingerprint() == fingerprint and self.ways == ways:  # noqa: ASYNC110 - iptables-legacy gives no notice
                await trio.sleep(_POLL_SECONDS)

    async def _read(self, ways: Mapping[ServiceKey, Way]) -> dict[ServiceKey, str]:
        return await trio.to_thread.run_sync(blocked_services, ways, abandon_on_cancel=True)
