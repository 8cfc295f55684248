"""Servers of tests, whose connections a thread accepts."""

import contextlib
import socket


def end_listener(listener: socket.socket) -> None:
    """Close it, and have the thread notice.

    A blocked ``accept()`` outlives a mere ``close()``. A signal has the kernel begin it anew, with the same number, which is
    another server's by then: the next test would be answered by this one.
    """
    with contextlib.suppress(OSError):  # closed already
        listener.shutdown(socket.SHUT_RDWR)
    listener.close()
