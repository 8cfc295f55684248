"""Watches for both engines. Each has a bounded set of changed keys, so writers never wait for readers."""

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import closing
from typing import Final

import trio

from pyminuteman._util.arguments import check_kind
from pyminuteman.kv.operations import SharedKey
from pyminuteman.kv.store import Changes


class Watch(AsyncIterator[Changes]):
    """One reader's changes under a prefix. Iterate over it in one task."""

    def __init__(self, prefix: str, max_keys: int, forget: Callable[[Watch], object]) -> None:
        self._forget = forget
        self._prefix: Final = prefix
        self._max_keys: Final = max_keys
        self._own: set[str] = set()
        self._shared: set[SharedKey] = set()
        self._everything = True
        self._more = trio.Event()
        self._ended = False

    def put(self, own: Iterable[str], shared: Iterable[SharedKey]) -> bool:
        """Add changed keys. Return True if they overflow into "everything"."""
        if self._everything:
            return False
        prefix = self._prefix
        self._own.update([key for key in own if key.startswith(prefix)])
        self._shared.update(key for key in shared if key.name.startswith(prefix))
        overflow = len(self._own) + len(self._shared) > self._max_keys
        if overflow:
            self.put_everything()
        elif self._own or self._shared:
            self._more.set()
        return overflow

    def put_everything(self) -> None:
        self._own, self._shared, self._everything = set(), set(), True
        self._more.set()

    def end(self) -> None:
        self._ended = True
        self._more.set()

    def close(self) -> None:
        """Stop watching, and drop what has not been read."""
        self._own, self._shared, self._everything = set(), set(), False
        self.end()
        self._forget(self)

    def __len__(self) -> int:
        return int(self._everything or bool(self._own or self._shared))

    def receive_nowait(self) -> Changes:
        """The next item, as a channel of trio gives it."""
        if not len(self):
            raise trio.EndOfChannel if self._ended else trio.WouldBlock
        changes = Changes(frozenset(self._own), frozenset(self._shared), self._everything)
        self._own, self._shared, self._everything = set(), set(), False
        return changes

    async def __anext__(self) -> Changes:
        await trio.lowlevel.checkpoint()
        while not len(self):
            if self._ended:
                raise StopAsyncIteration
            self._more = trio.Event()
            await self._more.wait()
        return self.receive_nowait()


class Watches:
    """All watches of one store. Each lists up to ``keys_max`` keys before it overflows into "everything"."""

    def __init__(self, keys_max: int) -> None:
        self._keys_max = keys_max
        self._open: dict[Watch, None] = {}
        self._ended = False
        self.overflows = 0

    def open(self, prefix: str) -> Watch:
        check_kind("prefix", prefix, str, "a text")  # or the next write would fail in its place
        watch = Watch(prefix, self._keys_max, lambda closed: self._open.pop(closed, None))
        self._open[watch] = None
        if self._ended:
            watch.end()
        return watch

    def watch(self, prefix: str) -> closing[Watch]:
        return closing(self.open(prefix))

    def put(self, own: Iterable[str], shared: Iterable[SharedKey]) -> None:
        for watch in self._open:
            self.overflows += watch.put(own, shared)

    def end(self) -> None:
        """End all watches once their pending changes have been read."""
        self._ended = True
        for watch in self._open:
            watch.end()
