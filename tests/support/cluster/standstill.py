"""The command line, with an interpreter that freezes on a signal while its process stays alive.

    python -m tests.support.cluster.standstill members run ...

SIGUSR2 stops it for two seconds, SIGWINCH for a minute: a C call holds the GIL, so no thread runs Python.
It writes a line to standard error when that begins.
"""

import ctypes
import os
import signal
import sys
import time
from functools import partial
from typing import Any

from pyminuteman.cli import main

SECONDS = {signal.SIGUSR2: 2, signal.SIGWINCH: 60}
"""The length of the freeze, by signal."""


def _stand_still(libc: ctypes.PyDLL, number: int, _frame: Any) -> None:
    os.write(2, b"standing still\n")
    end = time.perf_counter() + SECONDS[signal.Signals(number)]
    while (left := end - time.perf_counter()) > 0:  # a signal interrupts it, and sleep(3) would round the rest down
        libc.usleep(int(left * 1e6))


if __name__ == "__main__":
    for signal_number in SECONDS:
        signal.signal(signal_number, partial(_stand_still, ctypes.PyDLL(None)))
    sys.exit(main())
