"""Errors of the API clients. Pure."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

from pyminuteman.errors import MinutemanError

_FORBIDDEN: Final = frozenset({401, 403})
_PRINTED_MAX: Final = 300


class DaemonError(MinutemanError):
    """A request to the daemon failed. The message suggests a remedy."""


class DaemonUnreachable(DaemonError):
    """The daemon did not answer, or timed out. The message notes if a change may have been made."""


class DaemonForbidden(DaemonError):
    """This user may not connect, or may not change anything. Nothing was changed."""


class DaemonRefused(DaemonError):
    """The daemon rejected the request. Nothing was changed.

    Attributes:
        status: The HTTP status.
        code: Machine-readable error code, as in ``docs/reference/api.md``.
    """

    def __init__(self, status: int, code: str, message: str, hint: str = "") -> None:
        super().__init__(f"{message}; {hint}" if hint else message)
        self.status, self.code = status, code


def no_connection(error: OSError, path: Path) -> DaemonError:
    """The error for a failed connect."""
    if isinstance(error, PermissionError):
        return DaemonForbidden(f"permission denied for {path}: run this as root, or as a member of the socket's group")
    if isinstance(error, FileNotFoundError):
        return DaemonUnreachable(
            f"no daemon runs here: there is no {path}; start it (systemctl start minuteman), or name its socket"
        )
    if isinstance(error, ConnectionRefusedError):
        return DaemonUnreachable(f"no daemon listens at {path}: start it (systemctl start minuteman)")
    return DaemonUnreachable(f"{path} cannot be reached: {error}")


def request_failed(why: str, path: Path, *, is_change: bool) -> DaemonError:
    """The error for a missing or incomplete response."""
    hint = "the change may have been made; check before retrying" if is_change else "retry, and check its log"
    return DaemonUnreachable(f"request to the daemon at {path} failed ({why}): {hint}")


def refusal(status: int, body: bytes, path: Path) -> DaemonError:
    """The error for an HTTP error response."""
    try:
        document: Any = json.loads(body)
    except (ValueError, RecursionError):
        document = {}
    error = document.get("error") if isinstance(document, dict) else None
    row = error if isinstance(error, dict) else {}
    code, message, hint = (str(row.get(key, ""))[:_PRINTED_MAX] for key in ("code", "message", "hint"))
    message = message or f"it answered {status}"
    if status in _FORBIDDEN:
        return DaemonForbidden(f"{message}; {hint or f'run this as root, or as a member of the group of {path}'}")
    return DaemonRefused(status, code, message, hint)
