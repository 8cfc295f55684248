"""Adds notes to a check without hiding how it can be run."""

from dataclasses import dataclass

from pyminuteman.health.checks import Check


@dataclass(frozen=True, slots=True)
class Wrapped:
    """A check with notes about it, which a subclass adds. It runs exactly as the inner check does."""

    check: Check

    async def run(self) -> None:
        await self.check.run()


def unwrapped(check: Check) -> Check:
    """The check that does the work."""
    return check.check if isinstance(check, Wrapped) else check
