"""Runs a daemon as :mod:`benchmarks.headline.relay` does, and notes the long turns of its event loop.

``python -m benchmarks.large.turns FILE MODULE WORD...`` appends a line to FILE for each of them. The line has the turn's
processor seconds, and the name of the task that used most of them.
"""

import sys
import time
from collections import defaultdict
from functools import partial
from pathlib import Path
from typing import TextIO

import trio

from benchmarks.headline import relay

NOTED_SECONDS = 0.001


class Turns(trio.abc.Instrument):
    def __init__(self, notes: TextIO) -> None:
        self._notes = notes
        self._by_task: defaultdict[str, float] = defaultdict(float)
        self._read_at = time.thread_time()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        before, self._read_at = self._read_at, time.thread_time()
        self._by_task[task.name] += self._read_at - before

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002 - trio's signature
        self._read_at = time.thread_time()

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002 - trio's signature
        seconds = sum(self._by_task.values())
        if seconds >= NOTED_SECONDS:
            self._notes.write(f"{seconds:.4f} {max(self._by_task, key=self._by_task.__getitem__)}\n")
        self._by_task.clear()


def longest(notes: TextIO) -> tuple[float, str]:
    """The longest turn since the file was last read, and its busiest task."""
    turns = (line.strip().partition(" ") for line in notes)
    return max(((float(seconds), task) for seconds, _, task in turns), default=(0.0, ""))


def main(path: str, *words: str) -> None:
    with Path(path).open("a", buffering=1) as notes:
        trio.run = partial(trio.run, instruments=[Turns(notes)])  # type: ignore[assignment]
        relay.main(*words)


if __name__ == "__main__":
    main(*sys.argv[1:])
