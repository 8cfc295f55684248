"""Makes the changes of an IPVSTable, which documents each of them.

Converging has four steps: pack the desired state, read the kernel's table, compare the two, and apply the plan that results.
:mod:`pyminuteman.ipvs.converging.cache` spares the first three the work that an earlier call has done.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from errno import ECANCELED
from random import Random
from typing import Final

from pyminuteman.ipvs.backend import TableBackend, missing_schedulers
from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.converging.cache import TableCache
from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.drain import Drain, DrainingPlan
from pyminuteman.ipvs.errors import ApplyError, NotConverged
from pyminuteman.ipvs.plan import ApplyReport, Flush, Plan, check_features, differing, select
from pyminuteman.ipvs.planning.one_destination import LentFlags, read_service, with_change
from pyminuteman.ipvs.planning.settling import is_race, settle
from pyminuteman.ipvs.planning.spread import spread
from pyminuteman.ipvs.planning.step import Step, Waiting
from pyminuteman.ipvs.planning.weight_zero import in_safe_order
from pyminuteman.ipvs.scope import Scope
from pyminuteman.ipvs.searching.cuts import Cuts, put_off
from pyminuteman.ipvs.searching.open_connections import OpenConnections
from pyminuteman.ipvs.searching.search import ConnectionSearch
from pyminuteman.ipvs.searching.tracked import RowKey
from pyminuteman.ipvs.service import Service, ServiceKey, key_of
from pyminuteman.ipvs.snapshot import Desired, Features, Snapshot
from pyminuteman.ipvs.turns import Turn

_PROGRESS_STEP: Final = 2000
"""Operations between two reports of progress: some 5 ms of the kernel's time."""
_ATTEMPTS: Final = 3


class Converger:
    """The changes of one table. Its caller has the ``turn``."""

    def __init__(
        self,
        backend: TableBackend,
        cache: TableCache,
        search: ConnectionSearch,
        turn: Turn,
        *,
        drain: Drain | None,
        clock: Callable[[], float],
        shuffle: Random | None,
    ) -> None:
        self._backend: Final = backend
        self._cache: Final = cache
        self._drain: Final = drain
        self._clock: Final = clock
        self._shuffle: Final = shuffle
        self._lent_flags: Final = LentFlags()
        self._open: Final = OpenConnections(backend, clock, turn)
        # Otherwise a preview would use up a reading of the connections that the next converge() waits for.
        self._open_in_previews: Final = OpenConnections(backend, clock, turn)
        self._cuts: Final = Cuts(backend, search)

    def preview(self, desired: Desired, only: Collection[ServiceKey | Service] | None, *, strict: bool) -> Plan:
        wanted = self._cache.pack(desired, is_whole=only is None)
        keys = _packed_keys(only)
        current = self._cache.read()
        step = self._compare(wanted, keys, current.features, self._open_in_previews)
        services = (record for record, _ in step.after.entries.values())
        for error in missing_schedulers(self._backend, services, only_misspelled=not strict):
            raise error
        return self._drain.preview(step, keys) if self._drain else step.plan

    def apply(self, plan: Plan, *, stop_on_error: bool, progress: Callable[[int, int], object] | None) -> ApplyReport:
        draining: Sequence[Waiting] = ()
        if self._drain and isinstance(plan, DrainingPlan):
            self._lent_flags.forget(plan.only)
            draining = self._drain.start(plan.waiting, plan.only, self._clock())
        report = self._apply(plan, stop_on_error=stop_on_error, progress=progress)
        if draining:
            report = replace(report, draining=draining)
        if report.errors:
            raise ApplyError(report)
        return report

    def converge(
        self,
        desired: Desired,
        only: Collection[ServiceKey | Service] | None,
        *,
        audit: bool,
        attempts: int,
        progress: Callable[[int, int], object] | None,
        on_cut: Callable[[Sequence[Connection], bool], object] | None,
    ) -> ApplyReport:
        wanted = self._cache.pack(desired, is_whole=only is None)
        keys = _packed_keys(only)
        self._lent_flags.forget(keys)
        report = ApplyReport(Plan(), 0.0)
        for attempt in range(1, attempts + 1):
            current = self._cache.read(audit=audit)  # after a race nothing is cached, so a retry always asks the kernel
            step = self._compare(wanted, keys, current.features, self._open)
            uncut = {} if on_cut is None else self._cuts.announce(step, on_cut)
            if uncut:
                step = put_off(step, uncut)
                step = replace(step, plan=self._plan(step.before, step.after, current.features))
            if self._drain:
                self._drain.start(step.waiting, keys, self._clock())
            if report.settled and not report.errors and not step.plan:
                # The fresh read confirms that the settled races left nothing to do.
                return replace(report, draining=step.waiting, attempts=attempt)
            report = self._apply(step.plan, progress=progress)
            report = replace(report, draining=step.waiting, attempts=attempt)
            if not report.errors and not report.settled:
                self._cache.note_applied(current, wanted, step, is_whole=only is None)
                return report
            if not _has_only_races(report):
                raise ApplyError(report)  # another attempt would fail in the same way
        if not report.errors:
            return report  # every race was settled, although no attempt is left to confirm it
        raise NotConverged(attempts, select(report.plan, sorted(report.errors)), report)

    def change_destination(self, key: ServiceKey, destination: Destination, *, is_wanted: bool) -> ApplyReport:
        # Only a tunnel can need a feature that the kernel lacks, and only the whole table shows the features.
        features = self._cache.read().features if destination.tunnel else Features.ALL
        for attempt in range(1, _ATTEMPTS + 1):
            before = read_service(self._backend, key, destination)
            after = self._lent_flags.taken_back(with_change(before, destination, is_wanted=is_wanted))
            waiting: Sequence[Waiting] = ()
            if self._drain:
                row = key.packed, destination.key
                after, waiting = self._drain.change_one(row, before, after, self._clock(), self._open.finished)
            report = self._apply(self._plan(before, after, features))
            report = replace(report, draining=waiting, attempts=attempt)
            if not report.errors:
                self._lent_flags.note(before, after)
                return report
            if not _has_only_races(report):
                raise ApplyError(report)
        raise NotConverged(_ATTEMPTS, select(report.plan, sorted(report.errors)), report)

    def add_services(self, wanted: Snapshot) -> ApplyReport:
        current = self._cache.current
        report = self._apply(self._backend.diff(Snapshot(), wanted), exclusive=True)
        if current is not None and not report.errors:
            self._cache.note_added(current, wanted)
        return report

    def flush(self, scope: Scope) -> ApplyReport:
        current = self._cache.read()
        if scope.is_everything:
            plan = Plan.of([Flush()] if current else [])
        else:
            plan = self._backend.diff(*differing(current, Snapshot(), scope))
        report = self._apply(plan)
        if report.errors:
            raise ApplyError(report)
        return report

    def _compare(
        self, wanted: Snapshot, only: Collection[bytes] | None, features: Features, connections: OpenConnections
    ) -> Step:
        """Plan the way to ``wanted`` from the table that was just read."""
        before, after = self._cache.differing(wanted, only)
        waiting: Sequence[Waiting] = ()
        if not before and not after:
            return Step(Plan(), before, after, waiting)
        drained: set[RowKey] = set()

        def finished(draining: Collection[RowKey]) -> set[RowKey]:
            drained.update(connections.finished(draining))
            return drained

        if self._drain:
            after, waiting = self._drain.hold_back(before, after, self._clock(), finished)
        return Step(self._plan(before, after, features), before, after, waiting, drained)

    def _plan(self, before: Snapshot, after: Snapshot, features: Features) -> Plan:
        plan = in_safe_order(self._backend.diff(before, after), before, after)
        if Features.ALL & ~features:  # the check unpacks every operation, and only old kernels need it
            check_features(plan, features)
        return plan if self._shuffle is None else spread(plan, self._shuffle)

    def _apply(
        self,
        plan: Plan,
        *,
        stop_on_error: bool = False,
        exclusive: bool = False,
        progress: Callable[[int, int], object] | None = None,
    ) -> ApplyReport:
        if not plan:
            return ApplyReport(plan, 0.0)
        began = self._clock()
        self._cache.clear()
        errors: dict[int, tuple[int, str]] = {}
        step = _PROGRESS_STEP if progress else len(plan)
        for start in range(0, len(plan), step):
            part = plan if step == len(plan) else plan.part(start, start + step)
            if failed := self._backend.execute(part, stop_on_error=stop_on_error):
                errors.update({start + at: failure for at, failure in failed.items()})
                if stop_on_error:
                    errors.update(dict.fromkeys(range(start + len(part), len(plan)), (ECANCELED, "")))
                    break
            if progress:
                progress(start + len(part), len(plan))
        settled = settle(self._backend, plan, errors) if errors and not (stop_on_error or exclusive) else frozenset()
        return ApplyReport(plan, self._clock() - began, errors, settled)


def _packed_keys(only: Collection[ServiceKey | Service] | None) -> set[bytes] | None:
    return None if only is None else {key_of(service).packed for service in only}


def _has_only_races(report: ApplyReport) -> bool:
    return all(is_race(report.plan, at, errno) for at, (errno, _) in report.errors.items())
