"""Idempotent set-up steps, and a runner that rolls them back on failure."""

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from pyminuteman.errors import MinutemanError
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.findings import Finding, Severity


class Undoable(Protocol):
    """A change of the host that is in the journal. Every method may block and raise HostSetupError."""

    @property
    def name(self) -> str:
        """The step's name in errors, status and the journal."""
        ...

    def undo(self) -> bool:
        """Restore the journalled state; return whether anything changed."""
        ...


class HostStep(Undoable, Protocol):
    """One part of host set-up."""

    def check(self) -> Finding:
        """Report the current state without changing it."""
        ...

    def apply(self) -> None:
        """Journal the original state, then change it. Called only if :meth:`check` found something to fix."""
        ...


def run_steps(
    steps: Iterable[HostStep], *, tolerate: Callable[[HostStep, HostSetupError], bool] = lambda _step, _error: False
) -> list[Finding]:
    """Apply the steps that are needed, in order.

    ``tolerate`` is asked about each step that fails. If it agrees, only that step is rolled back, and the run goes on.

    Returns:
        The final finding of each step that did not fail. Unfixable findings do not stop the run.

    Raises:
        HostSetupError: A step failed and the run was rolled back. The message lists what could not be undone.
    """
    findings: list[Finding] = []
    done: list[HostStep] = []
    for step in steps:
        before = len(done)
        try:
            finding = step.check()
            if not finding.ok and finding.fixable:
                done.append(step)
                step.apply()
                finding = step.check()
                # A warning may be left that the step cannot cure, such as that iptables stands in for nftables.
                if finding.severity is Severity.ERROR or (not finding.ok and finding.fixable):
                    raise HostSetupError(step.name, f"still failing after the fix: {finding.what}", finding.fix)
        except HostSetupError as error:
            if tolerate(step, error):
                undo_steps(done[before:])  # what is left stays in the journal, and the caller has the step's own error
                continue
            undo_errors = undo_steps(done)[1]
            if undo_errors:
                reason = f"{error.reason}; the rollback failed too: {'; '.join(undo_errors)}"
                raise HostSetupError(error.step, reason, error.hint) from error
            raise
        findings.append(finding)
    return findings


def undo_steps(steps: Sequence[Undoable]) -> tuple[list[str], list[str]]:
    """Undo steps in reverse order, continuing past failures; return the undone steps' names and the errors."""
    undone: list[str] = []
    failed: list[str] = []
    for step in reversed(steps):
        try:
            if step.undo():
                undone.append(step.name)
        except MinutemanError as error:
            failed.append(str(error))
    return undone, failed
