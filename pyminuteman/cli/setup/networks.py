"""Chooses where a new node listens for the other members, and says so. It keeps that port off the Internet if it can."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

from pyminuteman._system.local_addresses import address_towards, is_own, outward_addresses
from pyminuteman.addresses import GOSSIP_PORT, Endpoint, parse_endpoint
from pyminuteman.cli.exit_codes import Stopped
from pyminuteman.cli.setup.choices import choose_address, is_public, reachable, uplinks_of
from pyminuteman.cli.setup.outcome import say
from pyminuteman.errors import ConfigurationError
from pyminuteman.host.interfaces.route_map import read_routing
from pyminuteman.host.interfaces.survey import HostAddress, global_addresses

_OTHER_ADDRESS: Final = "To use another, stop the daemon, remove its configuration file, and run this again with --address."


def of_first_node(given: str | None) -> dict[str, Any]:
    """Its settings. With one address the node listens everywhere, so that it follows a change of that address."""
    candidates, has_several = _survey()
    if given is None and not candidates:
        raise Stopped("this host has no address at which others could reach it; name one with --address")
    address = given or choose_address(candidates, outward_addresses()).address
    if given is None and len(candidates) > 1:
        others = ", ".join(f"{other.address} on {other.device}" for other in candidates if other.address != address)
        kind = "the address" if is_public(address) else "the private address"
        say(f"This host has several networks. The cluster uses {kind} {address}, and not {others}.", _OTHER_ADDRESS)
    bind = _bind(address) if given is not None or has_several or ":" in address else {}
    _say_if_open([address], "the hosts that will join")
    return bind | {"cluster.contacts": [str(Endpoint(address, GOSSIP_PORT))]}


def of_joining(contacts: Sequence[str], given: str | None) -> dict[str, Any]:
    """The settings of a node that joins through these contacts."""
    (candidates, has_several), known = _survey(), list(addresses_of(contacts))
    address = given or _address_towards(known, candidates)
    if given is None and address is not None and len(candidates) > 1:
        say(f"This host has several networks. It uses {address}, which leads to the cluster.", _OTHER_ADDRESS)
    bind = _bind(address) if address is not None and (given is not None or has_several or ":" in address) else {}
    listening = [address] if address is not None else [one.address for one in candidates if ":" not in one.address]
    _say_if_open(listening, f"the other members, such as {known[0] if known else contacts[0]}. They must allow this host too")
    return bind


def addresses_of(contacts: Iterable[str]) -> Iterator[str]:
    """The addresses among contacts, which may also be names."""
    for contact in contacts:
        with suppress(ValueError):
            yield parse_endpoint(contact)[0]


def _survey() -> tuple[list[HostAddress], bool]:
    """The addresses that may be chosen, and whether the node would listen at others too unless it is bound to one."""
    addresses, uplinks = global_addresses(), uplinks_of(read_routing(None))
    candidates = reachable(addresses, uplinks)
    return candidates, len(candidates) > 1 or any(address.device in uplinks for address in addresses)


def _address_towards(contacts: Sequence[str], candidates: Sequence[HostAddress]) -> str | None:
    """This host's address on the way to the cluster. Raises Stopped if a private cluster would get a public one."""
    sources = [(contact, source) for contact in contacts if (source := address_towards(contact))]
    fitting = [source for contact, source in sources if is_public(contact) or not is_public(source)]
    if fitting:
        return min(fitting, key=is_public)
    public = [source for _, source in sources] or [one.address for one in candidates if is_public(one.address)]
    if contacts and public and not any(map(is_public, contacts)):
        raise Stopped(
            f"the cluster is at the private address {contacts[0]}, but this host has no private way there, so it would listen "
            f"at its public address {public[0]}. The tunnel or the private network may be down. Bring it up, and run this "
            "again; or name this host's address with --address. Nothing was changed"
        )
    return None


def _say_if_open(listening: Iterable[str], whom: str) -> None:
    if public := next(filter(is_public, listening), None):
        say(
            f"Port {GOSSIP_PORT} is open to the Internet at the public address {public}. The cluster's key protects it.",
            f"In your firewall, allow its UDP and TCP only from {whom}.",
        )


def _bind(address: str) -> dict[str, Any]:
    if not is_own(address):
        reason = (
            f"this host does not have {address}. If other hosts reach it there through NAT, run this without --address. "
            f'Then set node.advertise = "{Endpoint(address, GOSSIP_PORT)}" in the configuration, and restart the daemon. '
            "After that, 'minuteman token' prints a token with that address"
        )
        raise ConfigurationError(None, "--address", reason)
    return {"node.bind": str(Endpoint(address, GOSSIP_PORT))}
