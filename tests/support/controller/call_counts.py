"""Counts function calls, which measure work on any machine alike."""

import gc
import sys


def calls_of(work) -> int:
    """The number of function calls, which does not depend on the machine as a time would."""
    count = 0

    def note(_frame, event, _argument):
        nonlocal count
        count += event == "call"

    gc.disable()  # finalizers of earlier tests' garbage would count
    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(None)
        gc.enable()
    return count
