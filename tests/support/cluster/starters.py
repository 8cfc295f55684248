"""The processes of ``warm_starter``. One takes seconds to start in a guest, so the tests keep it for the next cluster."""

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from pyminuteman.testing.processes import wait_or_kill
from tests.support.cluster import CHECKOUT

_END_SECONDS = 60.0


class Starter(subprocess.Popen[bytes]):
    def __init__(self, command: Sequence[str]) -> None:
        super().__init__(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=CHECKOUT)
        self.inheritance = _inheritance(command)

    def end(self) -> None:
        """What it has started dies with it."""
        self.stdin.close()
        wait_or_kill(self, _END_SECONDS)
        self.stdout.close()


def _inheritance(command: Sequence[str]) -> object:
    """What tests change in order to change their daemons. A starter is used again only if all this is the same."""
    variables = {name: value for name, value in os.environ.items() if name != "PYTEST_CURRENT_TEST"}
    namespaces = [Path("/proc/thread-self/ns", kind).readlink() for kind in ("mnt", "uts")]
    return list(command), variables, namespaces, Path("/proc/self/limits").read_bytes()


class Starters:
    """Ends each starter after its use, except during :meth:`keeping_the_last`."""

    def __init__(self) -> None:
        self._is_keeping = False
        self._spare: Starter | None = None

    def take(self, command: Sequence[str]) -> Starter:
        if self._spare and self._spare.poll() is None and self._spare.inheritance == _inheritance(command):
            starter, self._spare = self._spare, None
            return starter
        return Starter(command)

    def give_back(self, starter: Starter) -> None:
        """Take a starter that has no daemons any more."""
        if not self._is_keeping:
            starter.end()
            return
        self._end_spare()
        self._spare = starter

    @contextmanager
    def keeping_the_last(self) -> Iterator[None]:
        self._is_keeping = True
        try:
            yield
        finally:
            self._is_keeping = False
            self._end_spare()

    def _end_spare(self) -> None:
        if self._spare:
            self._spare.end()
            self._spare = None


STARTERS = Starters()
