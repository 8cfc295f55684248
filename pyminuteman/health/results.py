"""How one check of a backend ended. Pure."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

NOT_MADE: Final = "the check could not be made"
"""How the reason begins when the fault is this host's, not the backend's."""


class Result(StrEnum):
    """The kinds of results, which differ in how much they prove."""

    PASSED = "passed"
    FAILED = "failed"
    """The backend answered, but wrongly; or a command failed."""
    REFUSED = "refused"
    """The connection ended with a reset or an ICMP error before it was established."""
    SILENT = "silent"
    """Nothing came in time."""
