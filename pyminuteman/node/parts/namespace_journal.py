"""The record of what a node has set up in a container's network namespace."""

import contextlib
from pathlib import Path

from pyminuteman._system.whole_file import write_whole
from pyminuteman.host.files import keep_owner
from pyminuteman.host.journal import Journal


class NamespaceJournal(Journal):
    """The journal of a container's namespace, in a file of its own. It tells the next daemon what earlier settings added."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.path = path
        self._changes = self._read(looking=True)  # a damaged one is from before a power cut, which ended its container

    def _refresh(self) -> None:
        """No other process writes this file."""

    def _save(self, path: Path, content: bytes) -> None:
        # A new container needs its VIPs on a full disk too. The ledger beside this file reports the fault.
        with contextlib.suppress(OSError):
            write_whole(path, content, durable=False, hand_over=keep_owner)  # it would wait for the disk at each step
