"""Standard output and standard error that never block the daemon, even when their reader hangs.

While the event loop runs, writes are queued for a thread. Lines that do not fit are dropped, and their number is logged later.
Before that, writes are direct, because no thread may exist yet: see :mod:`pyminuteman.daemon.privileges`.
"""

import atexit
import io
import logging
import os
import select
import sys
import threading
from collections import deque
from typing import Final

import trio

QUEUE_BYTES: Final = 1 << 20
"""Some ten thousand lines."""
_STDERR: Final = 2
_END_SECONDS: Final = 1.0
"""Time allowed for flushing the queue at exit."""

_log = logging.getLogger("pyminuteman.daemon")


class QueuedOutput(io.RawIOBase):
    """A file whose writes never block. The caller closes ``descriptor``.

    Attributes:
        dropped: Lines that did not fit in the queue, or could not be written.
    """

    def __init__(self, descriptor: int, queue_bytes: int = QUEUE_BYTES) -> None:
        super().__init__()
        self.dropped = 0
        self._descriptor = descriptor
        self._queue_bytes = queue_bytes
        self._queue: deque[bytes] = deque()
        self._waiting = 0
        self._reported = 0
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def writable(self) -> bool:
        return True

    def write(self, data: bytes | bytearray | memoryview, /) -> int:  # type: ignore[override]
        chunk = bytes(data)
        if self._thread is None and not trio.lowlevel.in_trio_run() and threading.current_thread() is threading.main_thread():
            _write_all(self._descriptor, chunk)
            return len(chunk)
        with self._changed:
            if self._waiting + len(chunk) > self._queue_bytes:
                self.dropped += chunk.count(b"\n")
                return len(chunk)
            self._queue.append(chunk)
            self._waiting += len(chunk)
            if self._thread is None:
                self._thread = threading.Thread(target=self._keep_writing, name="output", daemon=True)
                self._thread.start()
            self._changed.notify_all()
        return len(chunk)

    def finish(self, seconds: float = _END_SECONDS) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not self._waiting, seconds)

    def _keep_writing(self) -> None:
        while True:
            with self._changed:
                while not self._queue:
                    self._changed.wait()
                # One batch: each write has to reacquire the GIL, which takes 5 ms while the loop is busy logging.
                chunk = b"".join(self._queue)
                self._queue.clear()
            may_report = True
            try:
                _write_all(self._descriptor, chunk)
            except OSError:  # a full disk, a reader that is gone
                self.dropped += chunk.count(b"\n")
                may_report = self._descriptor != _STDERR  # the report would fail too, and cause the next
            with self._changed:
                self._waiting -= len(chunk)
                lost = self.dropped - self._reported if may_report and self._waiting <= self._queue_bytes // 2 else 0
                self._reported += lost
                self._changed.notify_all()
            if lost:
                _log.warning("%d lines are missing here: their reader was too slow, or they could not be written", lost)


def _write_all(descriptor: int, data: bytes) -> None:
    left = memoryview(data)
    while left:
        try:
            left = left[os.write(descriptor, left) :]
        except BlockingIOError:  # another holder of the file made it non-blocking
            select.select((), (descriptor,), ())


_outputs: list[QueuedOutput] = []


def queue_output() -> None:
    """Queue stdout and stderr. Idempotent; streams that were already replaced are left alone."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None or stream is not getattr(sys, f"__{name}__"):
            continue
        stream.flush()
        output = QueuedOutput(stream.fileno())
        queued = io.TextIOWrapper(output, stream.encoding, "backslashreplace", line_buffering=True, write_through=True)  # type: ignore[type-var]
        setattr(sys, name, queued)
        _outputs.append(output)
        atexit.register(output.finish)


def lines_dropped() -> int:
    """Return the number of output lines that this process has dropped."""
    return sum(output.dropped for output in _outputs)
