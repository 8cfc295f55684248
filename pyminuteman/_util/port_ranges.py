"""Sets of ports, as sorted ranges that neither overlap nor touch. The work does not grow with the number of ports. Pure."""

from collections.abc import Iterable

type Ranges = tuple[tuple[int, int], ...]
"""The first and the last port of each."""


def joined(ranges: Iterable[tuple[int, int]]) -> Ranges:
    """The union of any ranges."""
    result: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        if result and first <= result[-1][1] + 1:
            result[-1] = result[-1][0], max(last, result[-1][1])
        else:
            result.append((first, last))
    return tuple(result)


def common(ranges: Ranges, others: Ranges) -> Ranges:
    """The ports that both have."""
    pairs = ((max(first, begin), min(last, end)) for first, last in ranges for begin, end in others)
    return tuple((first, last) for first, last in pairs if first <= last)


def without(ranges: Ranges, others: Ranges) -> Ranges:
    """The ports that only the first has."""
    firsts, lasts = (0, *(last + 1 for _, last in others)), (*(first - 1 for first, _ in others), 0xFFFF)
    return common(ranges, tuple(zip(firsts, lasts, strict=True)))


def has_port(ranges: Ranges, port: int) -> bool:
    return any(first <= port <= last for first, last in ranges)


def texts(ranges: Ranges) -> tuple[str, ...]:
    """Such as ``("21", "30000-30099")``."""
    return tuple(str(first) if first == last else f"{first}-{last}" for first, last in ranges)
