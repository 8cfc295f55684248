"""Process helpers for tests."""

import os
import signal
import subprocess
from typing import Final

from pyminuteman._system.libc import errno_error, libc

_KILLED_SECONDS: Final = 60.0
_PR_SET_PDEATHSIG: Final = 1  # <linux/prctl.h>


def die_with_parent(parent: int) -> None:
    """Make the kernel kill this process when its parent exits; `parent` is the process id read before the fork."""
    if libc().prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0) != 0:
        raise errno_error("prctl")
    if os.getppid() != parent:  # it ended before we asked
        os._exit(1)


def wait_or_kill(process: subprocess.Popen[bytes], seconds: float) -> None:
    """Wait for a process that was asked to stop, and kill it if it takes longer."""
    try:
        process.wait(seconds)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait(_KILLED_SECONDS)


def search_path() -> str:
    """PATH, with the sbin directories, which root lacks after `su`."""
    return os.environ.get("PATH", "/usr/local/bin:/usr/bin:/bin") + ":/usr/local/sbin:/usr/sbin:/sbin"
