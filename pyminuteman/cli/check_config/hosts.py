"""Finds the addresses that this host's daemon takes for those of nodes. No VIP may have one, or lead to its guarded ports."""

from contextlib import suppress
from typing import Final

from pyminuteman._system.local_addresses import address_towards, outward_addresses
from pyminuteman.addresses import WILDCARDS, Endpoint
from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonError
from pyminuteman.config.settings import Configuration
from pyminuteman.membership.driver.state_directory import peek_members

_ANSWER_SECONDS: Final = 3.0


def addresses_of_nodes(config: Configuration) -> frozenset[str]:
    """Those of this host and of the members. The contacts stand in for the members until a daemon knows some."""
    node = config.node
    contacts = [contact.address for contact in config.cluster.contacts if isinstance(contact, Endpoint)]
    found = {node.bind.address, _advertised(config, contacts), *node.addresses}
    members = _members(config)
    others = members[1:] if members else _saved_members(config)
    found.update(*members, *others)
    if not others:
        found.update(set(contacts) - set(config.host.floating))
    return frozenset(found.difference(WILDCARDS))


def _advertised(config: Configuration, contacts: list[str]) -> str:
    """A node that listens on every address is known by the one that leads to its contacts, or else to the default route."""
    address = (config.node.advertise or config.node.bind).address
    if address not in WILDCARDS:
        return address
    sources = filter(None, (*map(address_towards, contacts), *outward_addresses()))
    return next((source for source in sources if ":" in address or ":" not in source), address)


def _saved_members(config: Configuration) -> list[list[str]]:
    return [[member.record.endpoint.address] for member in peek_members(config.node.state_directory) if not member.is_expired]


def _members(config: Configuration) -> list[list[str]]:
    """The addresses of each member, this node first; none if no daemon tells them to this user."""
    if config.api.socket is not None:
        with suppress(DaemonError), DaemonClient(config.api.socket, timeout_seconds=_ANSWER_SECONDS) as client:
            return [[Endpoint.parse(member.endpoint).address, *member.addresses] for member in client.members()]
    return []
