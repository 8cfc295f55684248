"""Finds what is valid in an entry of a VIP file, but hardly ever meant. Pure."""

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from pyminuteman.parsing import typed
from pyminuteman.vips.model import VIPKey

_SHORT_PORTS: Final = frozenset({53, 80, 443})
_LONG_PORT_MIN: Final = 1000
"""Other small numbers are more likely to number a host."""


def crossed_ports(key: VIPKey, listening: Collection[int], backend_ports: Iterable[int]) -> str:
    """A warning if a VIP has backends at several ports of its entry's ``listen``; otherwise empty."""
    shared = {port for port in backend_ports if port in listening}
    if len(shared) <= 1:
        return ""
    return (
        f"{key} also sends connections to port {min(shared - {key.port})}, because each item of listen gets all backends. "
        "To keep the ports apart, list each backend once and without a port, or write one [[vip]] for each port"
    )


def ports_without_brackets(items: Iterable[object]) -> Iterator[str]:
    """Warnings about valid backends whose IPv6 address seems to end in a port."""
    for item in items:
        text = item.get("address") if isinstance(item, dict) and item.get("port") is None else item
        if not isinstance(text, str) or "::" not in text or "[" in text:
            continue
        address, _, last = text.strip().rpartition(":")
        if not last.isdigit() or not typed.address(address):
            continue
        if int(last) in _SHORT_PORTS or int(last) >= _LONG_PORT_MIN:
            yield f'{text} is read as an address without a port. Write "[{address}]:{last}" for port {last}, or else "[{text}]"'
