"""What the objects have in common that a program holds of a running part: nodes, memberships and their subscriptions."""

import inspect
from collections.abc import Callable
from typing import NoReturn, Self

import trio

from pyminuteman._util.home_process import HomeProcess


class Handle:
    """The part exists only once, so a shallow copy is the object itself, and a deep copy or a pickle is refused."""

    def __copy__(self) -> Self:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"a {self.__class__.__name__} cannot be pickled or deeply copied, because it belongs to sockets and threads of "
            "this process. Share it between threads, and give other processes the results of its methods"
        )


def defers_ctrl_c[ClassT: type](kind: ClassT) -> ClassT:
    """Have trio hold a Ctrl-C back until the next checkpoint, while a public method of this class changes the part."""
    for name, method in vars(kind).items():
        is_public = not name.startswith("_") or name.endswith("__")
        if is_public and inspect.isfunction(method):
            trio.lowlevel.enable_ki_protection(method)  # it marks the function's code, and needs no wrapper
    return kind


class WayToLoop:
    """The trio loop that an object belongs to, for methods that other threads and signal handlers may call too."""

    def __init__(self) -> None:
        self.process = HomeProcess()
        self._token: trio.lowlevel.TrioToken | None = None
        self.adopt()

    def adopt(self) -> None:
        """Take the loop that runs here, if there is one. An object may have been made in another thread."""
        if trio.lowlevel.in_trio_run():
            self._token = trio.lowlevel.current_trio_token()

    def soon(self, function: Callable[[], object]) -> None:
        """Call a function between two steps of the loop's tasks, or at once if there is no loop."""
        if not self.process.is_current:  # the loop is the parent's
            return
        if self._token is None:
            function()
            return
        try:
            self._token.run_sync_soon(function)
        except trio.RunFinishedError:
            function()
