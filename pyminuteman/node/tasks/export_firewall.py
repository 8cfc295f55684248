"""Notices when the host's firewall is certain to stop all outside clients of a service at an exported address.

A reading starts several programs, and takes seconds for a large ruleset. So it is repeated only after a change of the rules or
the services, and gets a small share of the time. What cannot be read is not known to be wrong.
"""

from collections.abc import Callable, Mapping
from math import inf
from typing import Final, NoReturn

import trio

from pyminuteman.errors import MinutemanError
from pyminuteman.host.filter.watch import RulesetWatch
from pyminuteman.host.trace.outside import Way, closed_services
from pyminuteman.ipvs import ServiceKey

_CONFIRM_SECONDS: Final = 10.0
"""While firewalld reloads, it drops new connections for seconds. A withdrawal would also end the open ones."""
_READING_SHARE: Final = 0.03
_SAVED_SECONDS: Final = 120.0
"""The share of so much time can be saved up, so that a few changes in a row are all read at once."""
_READING_SHARE_WHILE_BLOCKED: Final = 0.2
_STALE_SECONDS: Final = 600.0
"""Devices, routes and the large tables of iptables-legacy can change without a sign."""
_STALE_SECONDS_IN_TROUBLE: Final = 30.0
_WAIT_SECONDS: Final = 5.0


class ExportFirewall:
    """The verdicts on one host's firewall. ``changed`` is called when a reading changes them. For use in one trio loop.

    Attributes:
        blocked: The services that the last reading has found to be stopped, each with the cause and the fix.
    """

    def __init__(self, changed: Callable[[], object]) -> None:
        self.blocked: Mapping[ServiceKey, str] = {}
        self._changed = changed
        self._wanted: Mapping[ServiceKey, Way] = {}
        self._watch: RulesetWatch | None = None
        self._read: object = None
        """The services and the fingerprint of the rules, as of the last reading."""
        self._found_at: dict[ServiceKey, float] = {}
        self._valid_at = -inf
        """The last time at which that reading is known to have been true."""
        self._stale_at = self._rests_until = -inf
        self._paid_until = -inf
        """When the readings so far will have had no more than their share."""
        self._is_due, self._is_read = trio.Event(), trio.Event()

    @property
    def confirmed(self) -> dict[ServiceKey, str]:
        """Those of :attr:`blocked` that have been so for a while."""
        return {key: cause for key, cause in self.blocked.items() if self._valid_at - self._found_at[key] >= _CONFIRM_SECONDS}

    def review(self, ways: Mapping[ServiceKey, Way]) -> None:
        """Have the firewall read for these services, if that is needed. This takes only a few system calls."""
        now, self._wanted = trio.current_time(), ways
        if self._is_due.is_set():
            return
        if self._watch is not None and now < self._stale_at and self._read == (ways, self._watch.fingerprint()):
            self._valid_at = now
        elif now >= self._rests_until:
            self._is_due.set()

    async def wait_read(self) -> None:
        """Wait for the reading that is under way, if there is one, but not for long."""
        if self._is_due.is_set():
            with trio.move_on_after(_WAIT_SECONDS):
                await self._is_read.wait()

    async def run(self) -> NoReturn:
        try:
            while True:
                await self._is_due.wait()
                began = trio.current_time()
                self._follow(await self._read_rules(), began)
                self._is_read.set()
                self._is_due, self._is_read = trio.Event(), trio.Event()
        finally:
            self._close()

    async def _read_rules(self) -> dict[ServiceKey, str] | None:
        self._close()  # a change may have loaded a module, which only a new watch sees
        try:
            self._watch = await trio.to_thread.run_sync(RulesetWatch, None)
            ways = self._wanted
            self._read = ways, self._watch.fingerprint()
            return await trio.to_thread.run_sync(closed_services, ways, abandon_on_cancel=True)
        except MinutemanError, OSError:
            return None

    def _follow(self, found: dict[ServiceKey, str] | None, began: float) -> None:
        now, before = trio.current_time(), self.blocked
        self.blocked, self._valid_at = found or {}, began
        self._found_at = {key: self._found_at.get(key, began) for key in self.blocked}
        is_calm = found == {} and not before  # a drop may also seem to end because a program has failed
        self._stale_at = now + (_STALE_SECONDS if is_calm else _STALE_SECONDS_IN_TROUBLE)
        if self.blocked:
            self._rests_until = began + (now - began) / _READING_SHARE_WHILE_BLOCKED
        else:
            self._paid_until = max(self._paid_until, began - _SAVED_SECONDS) + (now - began) / _READING_SHARE
            self._rests_until = self._paid_until
        if self.blocked != before:
            self._changed()

    def _close(self) -> None:
        if self._watch is not None:
            self._watch.close()
            self._watch = None
