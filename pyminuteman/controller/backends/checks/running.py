"""The checks that a node runs, and whose results they give. Pure.

1. Equal checks run once, however many VIPs have them. That includes a VIP's check that equals the backend's default check.
2. A call works only on the checks or results that differ from those of the call before it.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Hashable, Iterable, Mapping
from typing import Generic, NamedTuple, TypeVar

from pyminuteman._util.differences import LastSeen
from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.evidence.shared_results import Pair, key_of_default_pass, key_of_result
from pyminuteman.health.monitor import Health, Target
from pyminuteman.health.targets import permitted
from pyminuteman.vips.desired import DesiredTable
from pyminuteman.vips.model import BackendKey

K = TypeVar("K", bound=Hashable)

CheckKey = BackendKey | Target
"""A backend stands for its default check. Any other check is its own key, so that equal ones run once."""
Results = Mapping[CheckKey, Health]


class Guards(NamedTuple):
    """Where checks must not go: to these ports of these hosts."""

    ports: Container[int] = ()
    hosts: frozenset[str] = frozenset()

    def permitted(self, target: Target) -> Target:
        """The check itself, or one that says why it is forbidden."""
        return permitted(target, self.ports, self.hosts)


class SortedResults(Generic[K]):
    """The results of one kind of check. Nearly all pass, and a round need not look at those.

    Attributes:
        all: Every result.
        others: The results that fail, or have no verdict yet.
    """

    def __init__(self, key_of_pass: Callable[[K], str]) -> None:
        self.all: dict[K, Health] = {}
        self.others: dict[K, Health] = {}
        self._passing: dict[K, str] = {}
        """For each check that passes, the key of the store's entry that says so."""
        self._key_of_pass = key_of_pass

    def put(self, key: K, health: Health | None) -> None:
        """Set one result. None removes it."""
        self.others.pop(key, None)
        if health is None:
            self.all.pop(key, None)
            self._passing.pop(key, None)
            return
        self.all[key] = health
        if health.verdict is not Verdict.GOOD:
            self.others[key] = health
            self._passing.pop(key, None)
        elif key not in self._passing:
            self._passing[key] = self._key_of_pass(key)

    def entries_of_passes(self, without: Iterable[K] = ()) -> dict[str, bytes]:
        """The entries by which a node shares the passes."""
        keys = self._passing | dict.fromkeys(without, "")  # unlike a loop, this computes no hash again
        return dict.fromkeys(filter(None, keys.values()), b"")


class RunningChecks:
    """The checks for one table.

    Attributes:
        checks: What to run.
        keys: For each check that belongs to one VIP, its key in ``checks``.
        of_backends: The results of the default checks, as of the last :meth:`hear`.
        of_vips: Likewise those of the other checks.
    """

    def __init__(self, table: DesiredTable) -> None:
        self.checks: dict[CheckKey, Target] = {}
        self.keys: dict[Pair, CheckKey] = {}
        self.of_backends = SortedResults(key_of_default_pass)
        self.of_vips = SortedResults(key_of_result)
        self._table = table
        self._users: dict[CheckKey, set[Pair]] = {}
        """The reverse of ``keys``."""
        self._reassigned: set[Pair] = set()
        """These have got another key since the last :meth:`hear`."""
        self._guards = Guards()
        self._defaults = LastSeen[BackendKey]()
        self._own = LastSeen[Pair]()
        self._results = LastSeen[CheckKey]()

    def plan(self, defaults: Mapping[BackendKey, Target], of_vips: Mapping[Pair, Target], guards: Guards) -> None:
        """Set the default checks, and those that belong to one VIP."""
        backends = self._defaults.changed_in(defaults)
        pairs = self._own.changed_in(of_vips)
        if guards != self._guards:
            before, self._guards = self._guards, guards
            backends += (key for key, target in defaults.items() if guards.permitted(target) is not before.permitted(target))
            pairs += (key for key, target in of_vips.items() if guards.permitted(target) is not before.permitted(target))
        for backend in backends:
            if backend in defaults:
                self.checks[backend] = guards.permitted(defaults[backend])
            else:
                del self.checks[backend]
            pairs += ((vip, backend) for vip in self._table.vips_with(backend) if (vip, backend) in self.keys)
        for pair in pairs:
            self._release(pair)
            if pair in of_vips:
                self._assign(pair, guards.permitted(of_vips[pair]))
        self._reassigned.update(pairs)

    def _assign(self, pair: Pair, target: Target) -> None:
        key = pair[1] if self.checks.get(pair[1]) == target else target
        self.keys[pair] = key
        self.checks.setdefault(key, target)
        self._users.setdefault(key, set()).add(pair)

    def _release(self, pair: Pair) -> None:
        key = self.keys.pop(pair, None)
        if key is None:
            return
        users = self._users[key]
        users.remove(pair)
        if users:
            return
        del self._users[key]
        if isinstance(key, Target):
            del self.checks[key]

    def hear(self, results: Results) -> None:
        """Take the present results of all checks."""
        pairs, self._reassigned = self._reassigned, set()
        for key in self._results.changed_in(results):
            if isinstance(key, BackendKey):
                self.of_backends.put(key, results.get(key))
            pairs.update(self._users.get(key, ()))
        for pair in pairs:
            self.of_vips.put(pair, results.get(self.keys[pair]) if pair in self.keys else None)
