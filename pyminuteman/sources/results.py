"""Keeps what a source has built from each part of a registry, so that a change builds only its own part again. Pure."""

from collections.abc import Callable, Hashable
from typing import Any


class Results:
    """The results of pure functions, each under a key. Comparing their arguments takes far less time than calling them.

    No argument or result may refer to the object that keeps it, because the daemon collects old cycles only once a day.
    """

    def __init__(self) -> None:
        self._used: dict[Hashable, tuple[object, Any]] = {}
        self._before: dict[Hashable, tuple[object, Any]] = {}

    def next_round(self) -> None:
        """Forget the results that nobody has asked for since the last call."""
        self._before, self._used = self._used, {}

    def of[*Arguments, T](self, key: Hashable, make: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Return ``make(*arguments)``, from the last round if the arguments were equal then. They must not be changed later."""
        known = self._before.pop((make, key), None)  # the old arguments may be large
        result: T = known[1] if known is not None and known[0] == arguments else make(*arguments)
        self._used[make, key] = arguments, result  # the new arguments are more likely to be the next ones by identity
        return result
