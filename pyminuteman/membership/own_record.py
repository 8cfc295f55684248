"""Checks what users publish about their node: name, tags, addresses. Pure."""

from collections.abc import Iterable, Mapping

from pyminuteman import __version__
from pyminuteman._util.arguments import check_kind, check_list
from pyminuteman.addresses import Address, Endpoint, NodeId, canonical_address
from pyminuteman.errors import ConfigurationError
from pyminuteman.membership.records import ADDRESSES_MAX, NAME_MAX_BYTES, TAGS_MAX, Record


def own_record(
    node: NodeId,
    epoch: int,
    *,
    name: str,
    endpoint: Endpoint,
    tags: Mapping[str, str],
    tags_max_bytes: int,
    addresses: Iterable[Address],
    keys: tuple[bytes, ...],
) -> Record:
    """Build the first record of an epoch. Raises ConfigurationError, whose ``key`` names the invalid field."""
    return Record(
        id=node,
        epoch=epoch,
        version=1,
        name=checked_name(name),
        endpoint=endpoint,
        addresses=checked_addresses(addresses),
        tags=checked_tags(tags, tags_max_bytes),
        keys=keys,
        release=__version__,
    )


def checked_name(name: str) -> str:
    """Return the name, or raise ConfigurationError unless it is 1 to 64 bytes of printable text."""
    if not name or not name.isprintable() or len(name.encode(errors="replace")) > NAME_MAX_BYTES:
        raise ConfigurationError(None, "name", f"{name!r} is not 1 to {NAME_MAX_BYTES} bytes of printable text")
    return name


def checked_tags(tags: Mapping[str, str], max_bytes: int) -> tuple[tuple[str, str], ...]:
    """Return the tags sorted by name, or raise ConfigurationError."""
    for name, text in tags.items():
        check_kind("tags", name, str, "names that are texts")
        check_kind(f"tags[{name!r}]", text, str, "a text, such as str(value)")
    pairs = tuple(sorted(tags.items()))
    if len(pairs) > TAGS_MAX:
        raise ConfigurationError(None, "tags", f"{len(pairs)} of them, and at most {TAGS_MAX} are allowed")
    if any(not key or not (key + value).isprintable() for key, value in pairs):
        raise ConfigurationError(None, "tags", "each is NAME=VALUE in printable text, and the name is not empty")
    size = sum(len(key.encode()) + len(value.encode()) for key, value in pairs)
    if size > max_bytes:
        raise ConfigurationError(None, "tags", f"{size} bytes together, and at most {max_bytes} are allowed (tags_max_bytes)")
    return pairs


def checked_addresses(addresses: Iterable[Address]) -> tuple[str, ...]:
    """Return the addresses in canonical form without duplicates, or raise ConfigurationError."""
    check_list("addresses", addresses, "10.0.0.1")
    try:
        canonical = tuple(dict.fromkeys(canonical_address(address) for address in addresses))
    except ValueError as error:
        raise ConfigurationError(None, "addresses", str(error)) from None
    if len(canonical) > ADDRESSES_MAX:
        raise ConfigurationError(None, "addresses", f"{len(canonical)} of them, and at most {ADDRESSES_MAX} are allowed")
    return canonical
