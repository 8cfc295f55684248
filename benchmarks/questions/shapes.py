"""The tables that the daemon is given, as the entries of a pushed document."""

from collections.abc import Callable, Iterable, Iterator
from itertools import count, islice
from random import Random
from typing import Any

from benchmarks.scale.plan import BACKENDS, OPEN_PORT, VIPS

Entry = dict[str, Any]
LARGE = 10_000
_LARGEST_VIP = 500

VIP = f"tcp://{VIPS[1]}:80"
BACKEND = f"{BACKENDS[1]}:{OPEN_PORT}"
"""The questions are about these two. Every table has this backend behind this VIP."""


def _entry(number: int, backends: Iterable[int], *, has_udp: bool = True) -> Entry:
    """Of ten VIPs, two have names and one is for UDP."""
    rows = [{"address": str(BACKENDS[1 + at]), "port": OPEN_PORT, "weight": 1 + at % 7} for at in backends]
    entry = {"backend": rows, "second_chance": False}
    if number % 5 == 2:
        return entry | {"name": f"service-{number}", "port": 80}
    protocol = "udp" if has_udp and number % 10 == 3 else "tcp"
    return entry | {"listen": f"{protocol}://{VIPS[1 + number]}:80"}


def _of_sizes(sizes: Iterable[int]) -> list[Entry]:
    backends = count()
    return [_entry(number, islice(backends, size)) for number, size in enumerate(sizes)]


def _uneven_sizes() -> Iterator[int]:
    dice, left = Random(1), LARGE
    while left:
        size = min(left, _LARGEST_VIP, int(2 * dice.paretovariate(1.1)))
        left -= size
        yield size


def _shared() -> list[Entry]:
    """All are for TCP, because a backend without a check never becomes ready."""
    others = count(1)
    return [_entry(number, [0, *islice(others, 9)], has_udp=False) for number in range(LARGE // 10)]


SHAPES: dict[str, Callable[[], list[Entry]]] = {
    "small": lambda: _of_sizes([3] * 5),
    "uneven": lambda: _of_sizes(_uneven_sizes()),
    "shared": _shared,
    "one-vip": lambda: _of_sizes([LARGE]),
    "many-vips": lambda: _of_sizes([1] * (LARGE // 2)),
}
USUAL = ["small", "uneven", "shared"]
