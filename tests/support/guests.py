"""What tests of the guests' harness share."""

import contextlib
import pathlib

PACKAGE_ROOT = pathlib.Path(__file__).parents[2]


def processes_of(base: pathlib.Path) -> list[int]:
    """The live processes of guests whose run directories are in `base`."""
    found = []
    for entry in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if f"_dir={base}/".encode() in (entry / "cmdline").read_bytes():
                found.append(int(entry.name))
    return found
