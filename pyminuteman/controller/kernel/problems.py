"""What does not work on the host, in the form in which the status shows it."""

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.findings import StepStatus


class Problems:
    """The last error of each step that fails in one network namespace. ``namespace`` is empty for the host's own."""

    def __init__(self, namespace: str = "") -> None:
        self.where = f"namespace {namespace}: " if namespace else ""
        self._reasons: dict[str, str] = {}

    def note(self, step: str, error: HostSetupError) -> str:
        """Record a failure. Return its cause and fix if they are new, and otherwise ""."""
        reason = "; ".join(filter(None, (error.reason, error.hint)))
        if self._reasons.get(step) == reason:
            return ""
        self._reasons[step] = reason
        return reason

    def clear(self, step: str) -> None:
        self._reasons.pop(step, None)

    def status(self) -> list[StepStatus]:
        return [StepStatus(step, ok=False, reason=self.where + reason) for step, reason in self._reasons.items()]
