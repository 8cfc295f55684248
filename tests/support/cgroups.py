"""Docker needs cgroups, and nothing else mounts them in a guest."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def cgroups() -> Iterator[None]:
    subprocess.run(["mount", "-t", "cgroup2", "none", "/sys/fs/cgroup"], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "/sys/fs/cgroup"], check=True)
