"""Detects an engine that was stopped on purpose, so that retries do not restart it.

Docker's socket is socket-activated (systemd.socket(5)), so reconnecting would undo ``systemctl stop docker``. dockerd writes
its pid file, by default next to the socket, before it listens, and removes it last (moby, daemon/command/daemon.go). If no pid
file was seen, retries go ahead. Reloading our daemon retries at once, in case the file has moved.
"""

from pathlib import Path
from typing import Final

import trio

_POLL_SECONDS: Final = 0.5
_ENDING_SECONDS: Final = 30.0
"""dockerd gives containers 15 s to stop and exits soon after. If it is still running by now, only the stream broke."""


class PidFile:
    """The pid file next to an engine's socket; ``socket`` is None for a remote engine."""

    def __init__(self, socket: Path | None) -> None:
        self._path = None if socket is None else socket.with_suffix(".pid")
        self._seen: tuple[int, int] | None = None

    def engine_answers(self) -> None:
        """Remember the pid file of the engine that just answered."""
        self._seen = self._identity()

    async def wait_for_engine(self, *, is_ending: bool) -> None:
        """Wait until an engine runs. Return at once if it had no pid file when it last answered.

        Args:
            is_ending: The event stream closed, which is the first sign of a shutdown.
        """
        deadline = trio.current_time() + (_ENDING_SECONDS if is_ending else 0)
        while self._seen is not None:
            identity = self._identity()
            if identity is not None and (identity != self._seen or trio.current_time() >= deadline):
                return
            await trio.sleep(_POLL_SECONDS)

    def _identity(self) -> tuple[int, int] | None:
        """Identify the engine by inode and mtime: in a container the pid may be the same every time."""
        try:
            status = None if self._path is None else self._path.stat()
        except OSError:
            status = None
        return None if status is None else (status.st_ino, status.st_mtime_ns)
