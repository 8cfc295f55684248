"""Lets user-mode-linux skip its waits. ``guest/clock.c`` does that, and this is its switch."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pyminuteman.testing.guest_init import FILES
from pyminuteman.testing.kernel_guest import SKIPS_WAITS

IS_IN_GUEST = "User Mode Linux" in Path("/proc/cpuinfo").read_text()


@contextmanager
def skipping_waits() -> Iterator[None]:
    """Move the guest's clock forward whenever all its processes wait. On any other kernel, this does nothing."""
    if not IS_IN_GUEST or not Path(FILES).is_dir():  # A pytest that is started by hand in a guest has an empty /run.
        yield
        return
    switch = Path(FILES, SKIPS_WAITS)
    switch.touch()
    try:
        yield
    finally:
        switch.unlink(missing_ok=True)  # A pytest that the test has started may have removed it.
