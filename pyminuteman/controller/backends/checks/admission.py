"""Keeps backends out until their health check has had its say. Pure.

1. :func:`~pyminuteman.controller.backends.rule.grade_unchecked` grades each when its check begins. It keeps that grade until
   the check has a result.
2. A backend that takes no connections waits for as long as a node objects to it.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable

from pyminuteman.controller.backends import rule
from pyminuteman.controller.backends.evidence.shared_results import Pair
from pyminuteman.vips.choice import Trouble
from pyminuteman.vips.desired import DesiredTable


class Admission:
    """The waiting backends of one table."""

    def __init__(self, table: DesiredTable) -> None:
        self._table = table
        self._waiting: dict[Pair, Trouble] = {}
        self._at_start: dict[Pair, bool] = {}

    def found(self, pair: Pair, *, is_in_use: bool) -> None:
        """Note how the kernel had a backend of a known service, before the first :meth:`decide`."""
        self._at_start[pair] = is_in_use

    def decide(
        self, undecided: Collection[Pair], used_at_once: Container[Pair], objected: Iterable[Pair]
    ) -> dict[Pair, Trouble]:
        """Return the backends that wait. Call it before each refresh of the table.

        ``used_at_once`` has those that are graded as if their check only connected.
        """
        at_start, self._at_start = self._at_start, {}
        waiting: dict[Pair, Trouble] = {}
        for pair in undecided:
            if pair in self._waiting:
                waiting[pair] = self._waiting[pair]
                continue
            vip, backend = pair
            trouble = rule.grade_unchecked(
                was_listed=self._table.was_resolved(vip, backend),
                was_in_use=at_start.get(pair),
                only_connects=pair in used_at_once,
                fails_closed=self._table.vips[vip].settings.refuses,
            )
            if trouble:
                waiting[pair] = trouble
        for pair in objected:
            is_in_use = at_start.get(pair) or self._table.takes_connections(*pair)
            if not is_in_use:
                waiting[pair] = Trouble.UNCHECKED
        self._waiting = waiting
        return waiting
