"""Run-time argument checks, for callers without a type checker. Pure."""

from typing import Any


def check_kind(what: str, value: object, kind: Any, expected: str) -> None:
    """Raise TypeError unless the argument named ``what`` is a ``kind``; ``expected`` describes that type for the message."""
    if not isinstance(value, kind):
        msg = f"{what}: expected {expected}, not {type(value).__name__}"  # the value may be a secret
        raise TypeError(msg)


def check_list(what: str, value: object, example: str) -> None:
    """Raise TypeError for a string where a list of strings is expected: Python would iterate over its characters."""
    if isinstance(value, str):
        raise TypeError(f"{what}: expected a list, such as [{example!r}], not a single string")
