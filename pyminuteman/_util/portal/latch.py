"""How a caller waits for the loop's thread.

A signal handler may raise, or make a call of its own, between any two steps of a caller. ``Event``, ``Condition`` and
``Future`` take a lock in Python code, which then stays taken. Here, no caller ever holds anything that another one needs.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

SIGNAL_DELAY_SECONDS: Final = 0.25
"""How long a signal can go unnoticed in a program that waits. To a person at the keyboard, this is still at once."""


class Latch:
    """A flag that the loop's thread sets once. Any number of threads, signal handlers and asyncio tasks may wait for it."""

    def __init__(self) -> None:
        self.is_set = False
        self._wakers: list[Callable[[], object]] = []

    def set(self) -> None:
        self.is_set = True  # before the wakers are read: a waiter does the two in the opposite order
        while self._wakers:
            self._wakers.pop()()

    def block(self) -> None:
        # Python runs a handler only when the main thread runs, and a signal does not end a wait that begins just after it.
        is_main = threading.get_ident() == threading.main_thread().ident
        gate = threading.Lock()
        gate.acquire()
        self._wakers.append(gate.release)
        while not self.is_set:
            gate.acquire(timeout=SIGNAL_DELAY_SECONDS if is_main else -1)

    async def wait(self) -> None:
        """Wait under asyncio."""
        import asyncio  # noqa: PLC0415 - slow to import, and already there if this is called

        event = asyncio.Event()
        self.then(event.set)
        if self.is_set:
            await asyncio.sleep(0)  # or a loop of quick calls would starve the other tasks
        else:
            await event.wait()

    def then(self, function: Callable[[], object]) -> None:
        """Have this thread's asyncio loop call a function, if the latch is set from now on."""
        import asyncio  # noqa: PLC0415 - as above

        loop = asyncio.get_running_loop()

        def wake() -> None:
            with suppress(RuntimeError):  # that loop is closed
                loop.call_soon_threadsafe(function)

        self._wakers.append(wake)
