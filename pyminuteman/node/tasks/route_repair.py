"""Puts our routes back when another program deletes them, as systemd-networkd does with those on lo since version 257."""

import socket
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, NoReturn

import trio

from pyminuteman.controller.kernel.fights import PAUSE_SECONDS, Fight, Stage
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.host.interfaces.deletions import watch_deletions
from pyminuteman.host.kernel_calls.netlink import receive_all

_SETTLE_SECONDS: Final = 0.2
"""Such a program deletes them one by one."""
_AUDIT_SECONDS: Final = 2.0
_RETRY_SECONDS: Final = 5.0
_ADVICE: Final = "Make it leave the routes of protocol 77 alone; for systemd-networkd, set ManageForeignRoutes=no"
_FIGHT: Final = (
    f"another program keeps deleting our routes; they are restored every {PAUSE_SECONDS:g} s while that lasts. {_ADVICE}"
)


class RouteRepair:
    """Those of the host's own namespace. ``export_again`` writes the routes of ``host.export``."""

    def __init__(
        self, reconciler: Reconciler, export_again: Callable[[], Awaitable[None]] | None, tell: Callable[[str], object]
    ) -> None:
        self._reconciler, self._export_again, self._tell = reconciler, export_again, tell
        self._fight = Fight()
        self._error = ""

    def problems(self) -> Iterator[tuple[str, str]]:
        if self._error:
            yield "host", f"our routes are restored only by the next audit, because they cannot be watched ({self._error})"
        if self._fight.is_on(trio.current_time()):
            yield "host", _FIGHT

    async def run(self) -> NoReturn:
        """Run until cancelled."""
        while True:
            try:
                with watch_deletions() as watch:
                    self._error = ""
                    await self._follow(watch)
            except OSError as error:
                self._error = error.strerror or str(error)
            await trio.sleep(_RETRY_SECONDS)

    async def _follow(self, watch: socket.socket) -> NoReturn:
        while True:
            await trio.lowlevel.wait_readable(watch)
            await trio.sleep(_SETTLE_SECONDS)
            if receive_all(watch) is None:  # an overflow is reported before the messages that wait
                receive_all(watch)
            stage = self._fight.note_repair(trio.current_time())
            if stage is not Stage.GOES_ON:
                self._tell(
                    _FIGHT if stage is Stage.BEGINS else f"another program deleted our routes; restoring them. {_ADVICE}"
                )
            await self._repair()
            if stage is not Stage.NONE:
                await trio.sleep(PAUSE_SECONDS)

    async def _repair(self) -> None:
        self._reconciler.wake(audit=True)
        with trio.move_on_after(_AUDIT_SECONDS):  # the host should take an address's packets before routers send it some
            await self._reconciler.wait_synced()
            await self._reconciler.wait_in_effect()
        if self._export_again is not None:
            await self._export_again()
