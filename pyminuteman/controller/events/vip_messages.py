"""Builds the events about VIPs and their backends, by comparing two desired states. Pure.

1. The beginning of a failure is a warning. Another reason for the same failure is not, and neither is a drain.
   The stages of a recovery are no events at all, because they would read like a new failure.
2. A source that leaves a VIP without backends causes a warning too.
3. Texts are built only when somebody reads them.
"""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pyminuteman._util.strings import counted, duration_text
from pyminuteman.controller.event_log import Describe
from pyminuteman.controller.events.edits import Edits
from pyminuteman.controller.events.failure_history import FailureHistory
from pyminuteman.vips.choosing.standing import Finding
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import Exclusion, FailedOpen, Reason, Resolution
from pyminuteman.vips.shown import with_title
from pyminuteman.vips.table.desired import DesiredState
from pyminuteman.vips.table.failures import count_working, explained, failing, is_failure, words_for
from pyminuteman.vips.table.sorted_map import differing

Why = Callable[[VIPKey, BackendKey], Finding]

_EMPTY: dict[BackendKey, Exclusion] = {}
_NAMED_MAX: Final = 3
_FROM_THE_SOURCE: Final = frozenset({Reason.HALTED, Reason.SOURCE})


class BackendChange(NamedTuple):
    """A backend that was taken out, or put back if ``exclusion`` is None.

    Attributes:
        working: How many backends of the VIP work now; None if that is not known.
        how: What is said of one that is put back.
    """

    vip: VIPKey
    backend: BackendKey
    exclusion: Exclusion | None
    title: str = ""
    working: int | None = None
    how: str = "takes connections again"

    @property
    def kind(self) -> str:
        return "backend_in" if self.exclusion is None else "backend_out"

    def describe(self) -> tuple[str, dict[str, Any]]:
        """The text and the data of its event."""
        data: dict[str, Any] = {"vip": str(self.vip), "backend": str(self.backend)}
        if self.title:
            data["title"] = self.title
        if self.working is not None:
            data["working"] = self.working
        what = f"{self.backend} {self.how}"
        if self.exclusion is not None:
            what = self.exclusion.explain()
            data |= {"reason": self.exclusion.reason.label, "held": self.exclusion.held}
            if self.exclusion.has_other_role:  # its reason alone would read as a failure
                data["has_other_role"] = True
        return f"{with_title(self.vip, self.title)}: {what}{self._result()}", data

    def _result(self) -> str:
        if self.working is None:
            return ""
        if not self.working:
            return ". No working backend is left"
        if self.exclusion is None:
            return f". {counted(self.working, 'backend works', 'backends work')} now"
        return f". {counted(self.working, 'backend is', 'backends are')} left"


class _AllFail(NamedTuple):
    """A service that has begun to fail open. ``causes`` has some backends, each with the words of its check."""

    failure: FailedOpen
    title: str
    causes: Sequence[tuple[BackendKey, str]]

    def describe(self) -> tuple[str, dict[str, Any]]:
        failure = self.failure
        data = {"vip": str(failure.vip), "service": str(failure.service), "reason": failure.reason.label}
        if self.title:
            data["title"] = self.title
        causes = "; ".join(_with_backend(backend, words) for backend, words in self.causes)
        return failure.explain(self.title, causes), data


def _with_backend(backend: BackendKey, words: str) -> str:
    if words.startswith(f"{backend}:"):
        return words
    return f"{backend}: {words}" if words else str(backend)


class Report(NamedTuple):
    """An event.

    Attributes:
        level: That of its line in the log.
        change: The change of a backend, if it is about one.
    """

    kind: str
    vip: VIPKey
    describe: Describe
    level: int = logging.INFO
    change: BackendChange | None = None


class VIPReports:
    """Follows the desired state. ``claims_on`` returns the present claims on a VIP."""

    def __init__(
        self, claims_on: Callable[[VIPKey], Sequence[Claim]] = lambda _vip: (), why: Why = lambda _vip, _backend: Finding()
    ) -> None:
        self.history = FailureHistory()
        self._edits = Edits(claims_on)
        self._why = why

    def follow(self, before: DesiredState, after: DesiredState, at: float, name_of: Callable[[str], str]) -> Iterator[Report]:
        """The differences between two states, in VIP order. Shared parts cost nothing. ``name_of`` names a node."""
        were, are = differing(before.resolutions, after.resolutions)
        for key, old in were.items():
            if key not in are:
                self.history.forget(key)
                yield Report("vip_removed", key, self._edits.removal(old.vip, name_of).describe)
        for key, new in are.items():
            was = were.get(key) if were else None
            if was is None or was.vip is not new.vip:
                yield from self._of_edit(was, new, name_of)
            if new.exclusions or new.failed_open or was is not None:
                yield from self._of_backends(was, new, at)

    def _of_edit(self, old: Resolution | None, new: Resolution, name_of: Callable[[str], str]) -> list[Report]:
        edit = self._edits.follow(None if old is None else old.vip, new.vip, name_of)
        if edit is None:
            return []
        is_emptied = bool(edit.removed) and not edit.total
        return [Report(edit.kind, edit.vip, edit.describe, logging.WARNING if is_emptied else logging.INFO)]

    def _of_backends(self, old: Resolution | None, new: Resolution, at: float) -> Iterator[Report]:
        begun, ended = self.history.follow(new, at)
        was = _EMPTY if old is None else {exclusion.backend: exclusion for exclusion in old.exclusions}
        yield from self._taken_out(was, new, begun, has_worked=old is not None and count_working(old) > 0)
        yield from self._put_back(was, new, ended)
        known = set() if old is None else {(failed.service, failed.reason) for failed in old.failed_open}
        for failed in new.failed_open:
            if (failed.service, failed.reason) not in known:
                causes = list((begun or failing(new)).items())[:_NAMED_MAX]
                words = [(backend, words_for(reason, self._why(failed.vip, backend))) for backend, reason in causes]
                level = logging.INFO if known else logging.WARNING
                yield Report("failed_open", failed.vip, _AllFail(failed, new.vip.settings.title, words).describe, level)

    def _taken_out(
        self, was: Mapping[BackendKey, Exclusion], new: Resolution, begun: Mapping[BackendKey, Reason], *, has_worked: bool
    ) -> Iterator[Report]:
        vip, working = new.vip, count_working(new)
        awaits_primary = not has_worked and _awaits_primary(new)
        for exclusion in new.exclusions:
            backend, known = exclusion.backend, was.get(exclusion.backend)
            was_replica = (
                known is not None and known.has_other_role and backend in begun
            )  # its check failed before, as intended
            if known is not None and known.reason is exclusion.reason and not was_replica:
                continue
            if known is not None and backend not in begun and _is_recovering(known, exclusion):
                continue
            is_warning = backend in begun and not awaits_primary
            if has_worked and not working:  # even a stop is news if it is that of the last backend
                is_warning |= exclusion.has_other_role or exclusion.reason in _FROM_THE_SOURCE
            told = explained(exclusion, self._why(vip.key, backend))
            change = BackendChange(vip.key, backend, told, vip.settings.title, working)
            yield Report("backend_out", vip.key, change.describe, logging.WARNING if is_warning else logging.INFO, change)

    def _put_back(
        self, was: Mapping[BackendKey, Exclusion], new: Resolution, ended: Mapping[BackendKey, float]
    ) -> Iterator[Report]:
        """The backends that are in use or work again; not those that are no longer listed."""
        back = {*was, *ended}.difference([exclusion.backend for exclusion in new.exclusions])
        if not back:
            return
        vip, working, still_failing = new.vip, count_working(new), failing(new)
        for backend in sorted(back.intersection([backend.key for backend in vip.backends])):
            change, level = BackendChange(vip.key, backend, None, vip.settings.title, working), logging.INFO
            if backend in still_failing:  # the line about the whole VIP says that
                change, level = change._replace(how="still fails, but is used again"), logging.DEBUG
            elif backend in ended:
                change = change._replace(how=f"takes connections again, {duration_text(ended[backend])} after it failed")
            elif was[backend].reason is Reason.UNCHECKED:
                change = change._replace(how="is new, and now takes connections")
            yield Report("backend_in", vip.key, change.describe, level, change)


def _is_recovering(before: Exclusion, after: Exclusion) -> bool:
    """Whether a failed backend only has this host's probes left to pass. If it loses its connections, that is news."""
    if not is_failure(before) or (before.held and not after.held):
        return False
    return after.reason is Reason.WAITING or (before.reason, after.reason) == (Reason.UNHEALTHY, Reason.EJECTED)


def _awaits_primary(resolution: Resolution) -> bool:
    """Whether a failed check may yet turn out to be that of a replica."""
    if resolution.vip.settings.when_all_fail != "refuse":
        return False
    return any(exclusion.reason is Reason.UNCHECKED for exclusion in resolution.exclusions)
