"""The base exception, and the exceptions that all layers share. Pure."""

from pathlib import Path
from typing import Any


class MinutemanError(Exception):
    """Base class of the exceptions that this package raises on purpose."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Python would call the class with ``args``, but many constructors here take other arguments."""
        usual = super().__reduce__()  # the class, its arguments, and the attributes if there are any
        return _rebuild, (type(self), usual[1]), *usual[2:]


def _rebuild(kind: type[MinutemanError], arguments: tuple[Any, ...]) -> MinutemanError:
    error = kind.__new__(kind, *arguments)
    super(MinutemanError, error).__init__(*arguments)  # a built-in base such as OSError keeps its fields there
    return error


class NoTrioLoop(MinutemanError, RuntimeError):
    """Code that needs trio was called under asyncio, or without a loop. Nothing was done; the message explains the fix."""


class NoSuchThing(MinutemanError):
    """No such source, namespace, node or backend. Nothing was changed; the message lists what exists."""


class NotNow(MinutemanError):
    """The operation is not possible now. Nothing was changed.

    The store is not writable, nothing is held back, or no scheduler would follow a weight.
    """


class ConfigurationError(MinutemanError, ValueError):
    """A file or option given by the user is invalid; nothing was changed.

    Attributes:
        path: The file at fault, or None when the input had no file (standard input, an option).
        key: The line (``"line 3"``) or the key (``"service[2].weight"``) within it.
        reason: What is wrong with it, and what is accepted.
    """

    def __init__(self, path: Path | str | None, key: str, reason: str) -> None:
        super().__init__(path, key, reason)
        self.path = path
        self.key = key
        self.reason = reason

    def __str__(self) -> str:
        return ": ".join(str(part) for part in (self.path, self.key, self.reason) if part)
