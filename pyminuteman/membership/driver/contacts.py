"""A member's contacts. Those that are DNS names are resolved at the start, and again from time to time."""

import logging
from collections.abc import Container, Sequence
from typing import Final

import trio

from pyminuteman._system.lookup import addresses_of
from pyminuteman._util.arguments import check_list
from pyminuteman.addresses import GOSSIP_PORT, Address, Contact, Endpoint, HostPort, parse_contact
from pyminuteman.errors import ConfigurationError

_log = logging.getLogger("pyminuteman.membership")

_LOOKUP_TIMEOUT_SECONDS: Final = 3.0
"""Also bounds how long DNS can delay startup."""
ADDED_MAX: Final = 1024
"""A program that passes on each address of an API would otherwise collect them for ever."""


def parse_contacts(given: Sequence[Contact | Address]) -> list[Contact]:
    """Read what a program gives as contacts, or raise ConfigurationError."""
    check_list("contacts", str(given) if isinstance(given, Endpoint | HostPort) else given, "10.0.0.1:61420")
    try:
        return [
            contact if isinstance(contact, Endpoint | HostPort) else parse_contact(str(contact), default_port=GOSSIP_PORT)
            for contact in given
        ]
    except ValueError as error:
        raise ConfigurationError(None, "contacts", str(error)) from None


class Contacts:
    """The seed nodes to join through, given as endpoints or DNS names."""

    def __init__(self, wanted: Sequence[Contact]) -> None:
        self._first = self._wanted = tuple(dict.fromkeys(wanted))
        self._resolved: dict[HostPort, tuple[Endpoint, ...]] = {}
        self._warned: set[HostPort] = set()

    def add(self, more: Sequence[Contact]) -> None:
        """Keep those of the start, and the last :data:`ADDED_MAX` others."""
        given = dict.fromkeys(more)
        added = [contact for contact in self._wanted[len(self._first) :] if contact not in given]
        added += [contact for contact in given if contact not in self._first]
        self._wanted = (*self._first, *added[-ADDED_MAX:])
        self._resolved = {name: self._resolved[name] for name in self.names if name in self._resolved}
        self._warned.intersection_update(self.names)

    @property
    def names(self) -> list[HostPort]:
        return [contact for contact in self._wanted if isinstance(contact, HostPort)]

    @property
    def lost(self) -> list[HostPort]:
        """Names that have not resolved yet."""
        return [name for name in self.names if not self._resolved.get(name)]

    @property
    def endpoints(self) -> tuple[Endpoint, ...]:
        return self.endpoints_of(self._wanted)

    @property
    def first_endpoints(self) -> tuple[Endpoint, ...]:
        """Those of the contacts that the member has started with."""
        return self.endpoints_of(self._first)

    def endpoints_of(self, contacts: Sequence[Contact]) -> tuple[Endpoint, ...]:
        addresses = [(contact,) if isinstance(contact, Endpoint) else self._resolved.get(contact, ()) for contact in contacts]
        return tuple(dict.fromkeys(endpoint for group in addresses for endpoint in group))

    def missing(self, unmet: Container[Endpoint], *, prefers_ipv6: bool) -> list[str]:
        """Describe the contacts that have an address in ``unmet``, and the names that have none yet."""
        missing = []
        for contact in self._wanted:
            endpoints = self.endpoints_of([contact])
            # A name's addresses of the other family belong to the same hosts, whose members may not listen there.
            of_family = [endpoint for endpoint in endpoints if (":" in endpoint.address) == prefers_ipv6]
            silent = [endpoint for endpoint in of_family or endpoints if endpoint in unmet]
            if not endpoints:
                missing.append(f"{contact} (no address)")
            elif silent:
                missing.append(f"{contact} ({silent[0]})" if isinstance(contact, HostPort) else str(contact))
        return missing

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
