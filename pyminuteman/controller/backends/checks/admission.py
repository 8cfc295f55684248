"""Keeps backends out until their health check has had its say. Pure.

1. :func:`~pyminuteman.controller.backends.rule.grade_unchecked` grades each when its check begins. It keeps that grade until
   the check has a result. Only a backend that is new in its VIP can have to wait, so no other is looked at.
2. A backend that takes no connections waits for as long as a node objects to it.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from pyminuteman.controller.backends import rule
from pyminuteman.controller.backends.evidence.shared_results import Pair
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.model import VIP, BackendKey, VIPKey
from pyminuteman.vips.table.desired import DesiredTable

Undecided = Callable[[VIP, Sequence[BackendKey]], Iterable[tuple[BackendKey, bool]]]
"""Gives those of a VIP's backends whose check has no verdict, each with whether it counts as a check that only connects."""


class Admission:
    """The waiting backends of one table."""

    def __init__(self, table: DesiredTable) -> None:
        self._table = table
        self._waiting: dict[VIPKey, dict[BackendKey, Trouble]] = {}
        self._at_start: dict[VIPKey, Mapping[BackendKey, bool]] = {}

    def found(self, vip: VIPKey, in_use: Mapping[BackendKey, bool]) -> None:
        """Note how the kernel had the backends of a known service, before the first :meth:`decide`."""
        self._at_start[vip] = in_use

    def decide(self, undecided: Undecided, objected: Iterable[Pair]) -> dict[Pair, Trouble]:
        """Return the backends that wait. Call it before each refresh of the table."""
        at_start, self._at_start = self._at_start, {}
        waiting = self._of_new_backends(undecided, at_start)
        for key, before in self._waiting.items():
            present = [backend for backend in before if key in self._table.vips_with(backend)]
            for backend, _ in undecided(self._table.vips[key], present) if present else ():
                waiting.setdefault(key, {})[backend] = before[backend]
        for key, backend in objected:
            is_in_use = at_start.get(key, {}).get(backend) or self._table.takes_connections(key, backend)
            if not is_in_use:
                waiting.setdefault(key, {})[backend] = Trouble.UNCHECKED
        self._waiting = waiting
        return {(key, backend): trouble for key, troubles in waiting.items() for backend, trouble in troubles.items()}

    def _of_new_backends(
        self, undecided: Undecided, at_start: Mapping[VIPKey, Mapping[BackendKey, bool]]
    ) -> dict[VIPKey, dict[BackendKey, Trouble]]:
        waiting: dict[VIPKey, dict[BackendKey, Trouble]] = {}
        for vip, backends in self._table.new_backends():
            in_use, fails_closed = at_start.get(vip.key), vip.settings.refuses
            # After a restart nearly all are in use, and a check without a result changes nothing that works.
            unused = backends if in_use is None else [backend for backend in backends if not in_use.get(backend)]
            for backend, only_connects in undecided(vip, unused) if unused else ():
                was_in_use = None if in_use is None else in_use.get(backend)
                if trouble := rule.grade_unchecked(
                    was_in_use=was_in_use, only_connects=only_connects, fails_closed=fails_closed
                ):
                    waiting.setdefault(vip.key, {})[backend] = trouble
        return waiting
