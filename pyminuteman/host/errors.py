"""Errors of host set-up. Pure."""

from pyminuteman.errors import MinutemanError


class HostSetupError(MinutemanError):
    """A set-up or undo step failed. The run's earlier steps are rolled back, unless the message says otherwise.

    Attributes:
        step: The step's name: ``device``, ``addresses``, ``firewall``, ``sysctls``, ...
        reason: What failed.
        hint: What to do about it; empty when we do not know.
    """

    def __init__(self, step: str, reason: str, hint: str = "") -> None:
        super().__init__(step, reason, hint)
        self.step = step
        self.reason = reason
        self.hint = hint

    def __str__(self) -> str:
        return f"{self.step}: {self.reason}" + (f"; {self.hint}" if self.hint else "")
