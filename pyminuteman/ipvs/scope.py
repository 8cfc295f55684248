"""The scope of a table: which services may be changed. Pure."""

from collections.abc import Callable, Iterable
from typing import Final

from pyminuteman._util.arguments import check_kind
from pyminuteman.addresses import IPV4, Network, parse_network
from pyminuteman.ipvs.service import Service, ServiceKey, key_of


class Scope:
    """A set of service keys. What is in scope and not desired is removed; what is not in scope is never touched.

    There is no default: the caller names what is theirs. Scopes combine: ``a | b`` covers what either covers, ``a - b`` what
    ``a`` covers and ``b`` does not, ``in`` tests membership.
    """

    __slots__ = ("_contains", "_text", "is_everything")

    def __init__(self, contains: Callable[[ServiceKey], bool], text: str) -> None:
        """Wrap a predicate and its description. Most callers want a named constructor."""
        check_kind("contains", contains, Callable, "a function of a ServiceKey (for networks there is Scope.networks)")
        self._contains: Final = contains
        self._text: Final = text
        self.is_everything = False

    @classmethod
    def everything(cls) -> Scope:
        """The whole table: nobody else uses IPVS in this network namespace."""
        scope = cls(lambda _key: True, "everything")
        scope.is_everything = True
        return scope

    @classmethod
    def networks(cls, *networks: Network) -> Scope:
        """Services whose address lies in one of these (``"198.18.0.0/15"``, ``"fd00::/8"``). No firewall marks.

        Raises:
            ValueError: One is not a network, or none was given.
            TypeError: They were given as one list.
        """
        _check_varargs("networks", networks)
        if not networks:
            raise ValueError("name at least one network; Scope.everything() is the whole table")
        parsed = [parse_network(network) for network in networks]

        def contains(key: ServiceKey) -> bool:
            if key.mark:
                return False
            size = 4 if key.family == IPV4 else 16
            value = int.from_bytes(key.packed[4 : 4 + size], "big")
            for family, bits, prefix in parsed:
                if family != key.family:
                    continue
                if value >> (size * 8 - prefix) == bits:
                    return True
            return False

        return cls(contains, " ".join(map(str, networks)))

    @classmethod
    def fwmarks(cls, *marks: int | range) -> Scope:
        """Firewall marks, singly or as ranges, of both families.

        Raises:
            TypeError: They were given as one list, or one is not a number or range.
        """
        _check_varargs("fwmarks", marks)
        for mark in marks:
            check_kind("mark", mark, int | range, "a number, or a range of numbers")
        wanted = [mark if isinstance(mark, range) else range(mark, mark + 1) for mark in marks]
        text = " ".join(map(_describe_marks, wanted))
        return cls(lambda key: key.mark > 0 and any(key.mark in marks for marks in wanted), text)

    @classmethod
    def services(cls, keys: Iterable[ServiceKey | Service]) -> Scope:
        """Exactly these services, such as those of an ownership ledger.

        Raises:
            TypeError: The argument is not a collection of services or their keys.
        """
        check_kind("keys", keys, Iterable, "a collection of services or their keys")
        listed = frozenset(map(key_of, keys))
        return cls(listed.__contains__, f"{len(listed)} listed services")

    def __contains__(self, key: ServiceKey | Service) -> bool:
        return self._contains(key if isinstance(key, ServiceKey) else key_of(key))

    def __or__(self, other: Scope) -> Scope:
        if not isinstance(other, Scope):
            return NotImplemented
        return Scope(lambda key: key in self or key in other, f"{self._text} or {other._text}")

    def __sub__(self, other: Scope) -> Scope:
        if not isinstance(other, Scope):
            return NotImplemented
        return Scope(lambda key: key in self and key not in other, f"{self._text} without {other._text}")

    def __str__(self) -> str:
        return self._text

    def __repr__(self) -> str:
        return f"<Scope {self._text}>"


def _check_varargs(name: str, given: tuple[object, ...]) -> None:
    for argument in given:
        if isinstance(argument, list | tuple | set | frozenset):
            raise TypeError(f"{name}: expected separate arguments, as in Scope.{name}(*{name}), not {argument!r:.80}")


def _describe_marks(marks: range) -> str:
    if not marks:
        return "no fwmark"
    low, high = sorted((marks[0], marks[-1]))
    if low == high:
        return f"fwmark {low}"
    return f"fwmark {low}-{high}" + (f" step {abs(marks.step)}" if abs(marks.step) > 1 else "")
