"""Hands on the states of a file source, with the present addresses of the host names in them."""

import logging
from collections.abc import Callable, Mapping
from typing import Final

import trio

from pyminuteman.sources.base import SourceState
from pyminuteman.sources.host_names.address_cache import REFRESH_SECONDS, HostAddresses
from pyminuteman.sources.host_names.backend_names import BackendNames, NamesOfVIP
from pyminuteman.sources.host_names.name_changes import NameChanges
from pyminuteman.sources.host_names.name_moves import NameMoves
from pyminuteman.sources.host_names.saved_addresses import Addresses, SavedAddresses
from pyminuteman.sources.host_names.this_host import ThisHost
from pyminuteman.vips.model import VIPKey

_FIRST_ANSWERS_SECONDS: Final = 0.2
"""A state waits this long for new names, so that a VIP usually begins with all its backends."""
_log = logging.getLogger("pyminuteman.daemon")


class NameContext(ThisHost):
    """What the names of one file source need beyond a single opening of it.

    Attributes:
        saved: Has the addresses from before a restart. A node or a command sets it.
    """

    def __init__(self, source: str) -> None:
        super().__init__()
        self.saved = SavedAddresses()
        self.source = source
        self.backends = BackendNames()


class FileNames:
    """The host names of one open source."""

    def __init__(self, put: Callable[[SourceState], None], context: NameContext) -> None:
        self._put = put
        self._context = context
        self._hosts = HostAddresses(interpret=context.mark_own)
        self._changes = NameChanges()
        self._moves = NameMoves()
        self._listed = SourceState()
        self._named: Mapping[VIPKey, NamesOfVIP] = {}
        self._names: set[str] = set()
        self._wait = trio.CancelScope()

    def take(self, listed: SourceState, named: Mapping[VIPKey, NamesOfVIP]) -> None:
        """Take what the files say: a state without the backends that have names, and those."""
        self._listed, self._named = listed, named
        self._names = {backend.name for of_vip in named.values() for backend in of_vip.backends}
        self._hosts.want(self._names, self._context.saved.last)
        self._log_changes(self._addresses())  # the first answers are then compared with the saved addresses
        if any(self._hosts.answer(name).is_pending for name in self._names):
            self._wait.deadline = min(self._wait.deadline, trio.current_time() + _FIRST_ANSWERS_SECONDS)
        else:
            self._hand_on()

    async def run(self) -> None:
        """Look the names up until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._hosts.keep_fresh, self._wake)
            while True:
                with self._wait:
                    await trio.sleep(REFRESH_SECONDS)  # this host's own address may change too
                self._wait = trio.CancelScope()
                if self._named:
                    self._hand_on()

    def _addresses(self) -> Addresses:
        return {name: found for name in self._names if (found := self._hosts.answer(name).addresses)}

    def _log_changes(self, addresses: Addresses) -> None:
        for line in self._changes.lines(addresses, trio.current_time()):
            _log.info("%s", line)

    def _wake(self) -> None:
        self._wait.cancel()

    def _hand_on(self) -> None:
        context = self._context
        addresses = self._addresses()
        self._log_changes(addresses)
        context.saved.remember(context.source, addresses, is_complete=not self._listed.unknown)
        own = context.addresses() if self._named else ()
        left = self._moves.follow({name: self._hosts.answer(name) for name in self._names}, trio.current_time())
        self._wait.deadline = min(self._wait.deadline, self._moves.again_at)
        self._put(context.backends.resolve(self._listed, self._named, self._hosts.answer, own, left))
