"""The C library, for the few calls that Python does not have (ctypes)."""

from __future__ import annotations

import ctypes
import os
from functools import cache
from typing import Final

CLONE_NEWNET: Final = 0x40000000  # linux/sched.h


@cache
def libc() -> ctypes.CDLL:
    """Load libc, saving errno for :func:`errno_error`.

    Cached: each CDLL creates 5 KiB of classes that only a rare full garbage collection frees.
    """
    return ctypes.CDLL(None, use_errno=True)


def errno_error(what: str) -> OSError:
    """Build an OSError from this thread's errno; ``what`` starts the message."""
    code = ctypes.get_errno()
    return OSError(code, f"{what}: {os.strerror(code)}")
