"""Keeps the marks of long failures across restarts of ``vips apply --watch``, which has no store.

    {"version": 1, "marks": {"verdict/HASH-long/10.0.0.5:8080": "9c1f"}}

:mod:`pyminuteman.controller.backends.checks.long_failures` says what they mean. A file that cannot be read counts as empty.
"""

import json
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final, NoReturn

import trio

from pyminuteman._system.state_files import read_state, write_state

MARKS_FILE: Final = "long-failures.json"
_VERSION: Final = 1
_MARKS_MAX: Final = 10_000
"""Nothing tells that the VIPs of an earlier run have gone for good, so the oldest marks make room."""
_RETRY_SECONDS: Final = 5.0


class SavedMarks:
    """The file of marks. Several runs may share it, so each writes only its changes. ``tell`` reports a failure."""

    def __init__(self, path: Path, tell: Callable[[str], object]) -> None:
        self._path, self._tell = path, tell
        self._wanted: Mapping[str, bytes] = {}
        self._known: set[str] = set()
        """The keys that this run may have to remove."""
        self._changed = trio.Event()

    def read(self) -> dict[str, bytes]:
        """The marks of all runs. It blocks."""
        try:
            plain = json.loads(read_state(self._path))
            return {key: bytes.fromhex(mark) for key, mark in plain["marks"].items()} if plain["version"] == _VERSION else {}
        except OSError, ValueError, TypeError, KeyError, AttributeError, RecursionError:
            return {}

    def want(self, marks: Mapping[str, bytes], resumed: Collection[str] = ()) -> None:
        """Have this run's marks saved. ``resumed`` are the keys of an earlier run that are now this run's."""
        if marks != self._wanted or resumed:
            self._wanted = marks
            self._known.update(marks, resumed)
            self._changed.set()

    async def run(self) -> NoReturn:
        """Save each change, until cancelled."""
        has_failed = False
        while True:
            with trio.move_on_after(_RETRY_SECONDS if has_failed else float("inf")):
                await self._changed.wait()
            self._changed = trio.Event()
            marks, ended = self._wanted, self._known.difference(self._wanted)
            try:
                await trio.to_thread.run_sync(self._write, marks, ended)
            except OSError as error:
                if not has_failed:
                    self._tell(f"{self._path} cannot be written ({error.strerror}), so a restart forgets the long failures")
                has_failed = True
            else:
                has_failed = False
                self._known -= ended.difference(self._wanted)

    def _write(self, marks: Mapping[str, bytes], ended: Collection[str]) -> None:
        rows = [(key, mark) for key, mark in self.read().items() if key not in marks and key not in ended]
        rows += marks.items()
        plain = {"version": _VERSION, "marks": {key: mark.hex() for key, mark in rows[-_MARKS_MAX:]}}
        self._path.parent.mkdir(mode=0o700, exist_ok=True)
        write_state(self._path, json.dumps(plain).encode())
