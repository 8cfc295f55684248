"""The checks that a node runs, and whose results they give. Pure.

1. Equal checks run once, however many VIPs have them. That includes a VIP's check that equals the backend's default check.
2. A call works only on the checks or results that differ from those of the call before it.
"""

from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Mapping
from typing import NamedTuple, cast

from pyminuteman._util.differences import LastSeen
from pyminuteman.controller.backends.evidence.shared_results import Pair, key_of_default_pass, key_of_result
from pyminuteman.health.monitor import Health, Target
from pyminuteman.health.targets import guardable, permitted
from pyminuteman.vips.model import BackendKey
from pyminuteman.vips.table.desired import DesiredTable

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


class SortedResults[K: Hashable]:
    """The results of one kind of check. Nearly all pass, or are about to, and a round need not look at those.

    Attributes:
        all: Every result.
        failing: The results whose verdict is bad.
        undecided: For each check without a verdict, the key of the store's entry that would say that it passes.
    """

    def __init__(self, key_of_pass: Callable[[K], str]) -> None:
        self.all: dict[K, Health] = {}
        self.failing: dict[K, Health] = {}
        self.undecided: dict[K, str] = {}
        self._passing: dict[K, str] = {}
        """The same for each check that passes."""
        self.key_of_pass = key_of_pass

    def update(self, changed: Mapping[K, Health], gone: Iterable[K]) -> None:
        for key in gone:
            self.all.pop(key, None)
            for group in (self.failing, self.undecided, self._passing):
                group.pop(key, None)
        self.all.update(changed)
        # A key is hashed only for the groups that may have it. In a first load, that is at most one.
        groups = [group for group in (self.undecided, self._passing) if group]
        for key, health in changed.items():
            name = ""
            for group in groups:
                name = name or group.pop(key, "")
            if not name and self.failing:
                self.failing.pop(key, None)
            if health.confirmed and not health.healthy:
                self.failing[key] = health
            else:
                (self._passing if health.confirmed else self.undecided)[key] = name or self.key_of_pass(key)

    def entries_of_passes(self, without: Iterable[K] = ()) -> dict[str, bytes]:
        """The entries by which a node shares the passes."""
        return dict.fromkeys(names_without(self._passing, without), b"")


def names_without[K: Hashable](names: dict[K, str], without: Iterable[K]) -> Iterator[str]:
    """The values of the other keys. Unlike a loop, this computes no hash again."""
    return filter(None, (names | dict.fromkeys(without, "")).values())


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
        self._defaults = LastSeen[BackendKey, Target]()
        self._own = LastSeen[Pair, Target]()
        self._results = LastSeen[CheckKey, Health]()

    def plan(self, defaults: Mapping[BackendKey, Target], of_vips: Mapping[Pair, Target], guards: Guards) -> None:
        """Set the default checks, and those that belong to one VIP."""
        changed, gone = self._defaults.differences(defaults)
        pairs = self._own.changed_in(of_vips)
        if guards != self._guards:
            before, self._guards = self._guards, guards
            changed |= {
                key: target
                for key, target in guardable(defaults).items()
                if guards.permitted(target) != before.permitted(target)
            }
            pairs += (key for key, target in guardable(of_vips).items() if guards.permitted(target) != before.permitted(target))
        for backend in gone:
            del self.checks[backend]
        self.checks.update(cast("dict[CheckKey, Target]", changed))
        self.checks.update({key: guards.permitted(target) for key, target in guardable(changed).items()})
        for backend in (*changed, *gone) if self.keys else ():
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
        changed, gone = self._results.differences(results)
        for key in (*changed, *gone) if self._users else ():
            pairs.update(self._users.get(key, ()))
        for key in [key for key in changed if not isinstance(key, BackendKey)]:
            del changed[key]  # a new dict would hash every key again
        self.of_backends.update(cast("dict[BackendKey, Health]", changed), [key for key in gone if isinstance(key, BackendKey)])
        of_vips = {pair: health for pair in pairs if pair in self.keys and (health := results.get(self.keys[pair])) is not None}
        self.of_vips.update(of_vips, pairs.difference(of_vips))

    def is_only_default(self, key: CheckKey) -> bool:
        """Whether it is a default check, and no VIP's own check equals it."""
        return isinstance(key, BackendKey) and not (self._users and key in self._users)
