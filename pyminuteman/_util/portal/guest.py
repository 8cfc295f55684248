"""Keeps a part open in the thread of another one, on which it rests as a store does on its membership."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import trio

from pyminuteman._util.portal.loop import PartLoop


class GuestLoop(PartLoop):
    """A task in the loop of ``host``. If that closes first, it closes this part before its own."""

    def __init__(self, opening: AbstractAsyncContextManager[Any], host: PartLoop) -> None:
        super().__init__(opening)
        self._host = host
        self._scope = trio.CancelScope()

    @property
    def is_own_thread(self) -> bool:
        return self._host.is_own_thread

    def start(self) -> None:
        if not self.soon(self._enter):
            self._end()

    def stop(self) -> None:
        self._is_stopped = True  # before ``_has_begun`` is read: the thread does the two in the opposite order
        self.soon(self._scope.cancel)

    def soon(self, job: Callable[[], object]) -> bool:
        return self._host.soon(job)

    def call[T](self, function: Callable[[], T]) -> T:
        return self._host.call(function)

    def _enter(self) -> None:
        self._has_begun = True
        if self._is_stopped or not self._host.run_beside(self._run):
            self._end()

    async def _run(self) -> None:
        try:
            with self._scope:
                await self._keep_open()
        except Exception as error:  # noqa: BLE001 - raised in the caller's thread
            self._fail(error, "the store")
        finally:
            self._end()

    def _end(self) -> None:
        self.ended.set()
        self.opened.set()
