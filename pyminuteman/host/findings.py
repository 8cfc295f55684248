"""Findings of ``minuteman doctor`` and of the steps of set-up. Pure."""

from dataclasses import dataclass
from enum import StrEnum


class Severity(StrEnum):
    """The severity of a finding."""

    OK = "ok"
    INFO = "info"
    """Informational, or could not be checked: no action needed."""
    WARNING = "warning"
    """Works now, but may fail under load or after a change by other software."""
    ERROR = "error"
    """VIPs are broken or unsafe until this is fixed."""


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check.

    Attributes:
        id: The check's dotted lower-case name, for programs and ``docs/doctor.md``.
        what: What was seen, in one sentence.
        why: Why it matters.
        fix: What to do, as a command where there is one; empty when nothing is to be done.
        fixable: Whether ``--fix`` does it.
    """

    id: str
    severity: Severity
    what: str
    why: str
    fix: str = ""
    fixable: bool = False

    @property
    def ok(self) -> bool:
        """Whether nothing needs to be done."""
        return self.severity in {Severity.OK, Severity.INFO}

    def plain(self) -> dict[str, str | bool]:
        """The finding as JSON data."""
        return {
            "id": self.id,
            "severity": self.severity.value,
            "what": self.what,
            "why": self.why,
            "fix": self.fix,
            "fixable": self.fixable,
        }


@dataclass(frozen=True, slots=True)
class StepStatus:
    """The last result of a step, for the API and ``minuteman status``."""

    step: str
    ok: bool
    reason: str = ""
    """Why it is not ok, or why it is switched off."""
