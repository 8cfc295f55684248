"""How one check of a backend ended. Pure."""

from __future__ import annotations

from enum import StrEnum


class Result(StrEnum):
    """The kinds of results, which differ in how much they prove."""

    PASSED = "passed"
    FAILED = "failed"
    """The backend answered, but wrongly; or a command failed."""
    REFUSED = "refused"
    """The connection ended with a reset or an ICMP error before it was established."""
    SILENT = "silent"
    """Nothing came in time."""
