"""Tells whether a program is still writing a file, so that a half-written one is not taken for an edit.

The kernel refuses a read lease on a file that any process has open for writing (fcntl(2), "Leases"). That also finds a writer
that began before we did, or that writes through a link. Only the file's owner and a process with CAP_LEASE may ask. Others go
by the writes that inotify has reported.
"""

import fcntl
import os
import signal
from typing import Final

from pyminuteman._system.libc import file_system_type

WRITER_SECONDS: Final = 59.0
"""How long a file that stays open is left unread. With the reading, that makes a minute."""
_REMOTE: Final = frozenset({0x6969, 0xFF534D42, 0xFE534D42})
"""NFS and SMB (linux/magic.h). They refuse every lease that their server has not granted (``nfs4_add_lease``)."""


def is_being_written(path: str, *, was_seen_writing: bool) -> bool:
    """Whether the file is open for writing. ``was_seen_writing`` is the answer if the kernel gives none.

    Raises:
        OSError: The file cannot be opened.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    try:
        if file_system_type(descriptor) in _REMOTE:
            return was_seen_writing
        # A writer that comes during the lease causes a signal. The default, SIGIO, would end the process, and SIGURG does not.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)  # closing is not enough if another thread has just forked
    except BlockingIOError:
        return True
    except OSError:
        return was_seen_writing
    else:
        return False
    finally:
        os.close(descriptor)
