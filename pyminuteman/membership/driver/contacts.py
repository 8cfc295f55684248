"""Contacts that are DNS names, resolved at the start and again from time to time."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

import trio

from pyminuteman._system.lookup import addresses_of
from pyminuteman.addresses import Contact, Endpoint, HostPort

_log = logging.getLogger("pyminuteman.membership")

_LOOKUP_TIMEOUT_SECONDS: Final = 3.0
"""Also bounds how long DNS can delay startup."""


class Contacts:
    """The seed nodes to join through, given as endpoints or DNS names."""

    def __init__(self, wanted: Sequence[Contact]) -> None:
        self._wanted = tuple(dict.fromkeys(wanted))
        self._resolved: dict[HostPort, tuple[Endpoint, ...]] = {}
        self._warned: set[HostPort] = set()

    @property
    def names(self) -> list[HostPort]:
        return [contact for contact in self._wanted if isinstance(contact, HostPort)]

    @property
    def lost(self) -> list[HostPort]:
        """Names that have not resolved yet."""
        return [name for name in self.names if not self._resolved.get(name)]

    @property
    def endpoints(self) -> tuple[Endpoint, ...]:
        addresses = [
            (contact,) if isinstance(contact, Endpoint) else self._resolved.get(contact, ()) for contact in self._wanted
        ]
        return tuple(dict.fromkeys(endpoint for group in addresses for endpoint in group))

    async def look_up(self) -> None:
        """Resolve all names. A name that fails keeps its previous addresses."""
        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + _LOOKUP_TIMEOUT_SECONDS
            for name in self.names:
                nursery.start_soon(self._resolve, name)

    async def _resolve(self, name: HostPort) -> None:
        try:
            self._resolved[name] = await trio.to_thread.run_sync(addresses_of, name, abandon_on_cancel=True)
            self._warned.discard(name)
        except OSError as error:
            if name not in self._warned:
                self._warned.add(name)
                _log.warning("contact %s: %s; will retry", name, error.strerror or error)
