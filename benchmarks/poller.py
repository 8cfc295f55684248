"""Says when the kernel's table has changed: a process of its own watches the weight of one backend.

``python -m benchmarks.poller ADDRESS PORT BACKEND``: on each line of standard input it reads that service over netlink, every
millisecond, and answers with the time of the change (``time.perf_counter``, the same clock in all processes). The line says
which change: ``1``, the backend takes connections; ``0``, it takes none; empty, its weight is another than at the last line.

There is one processor in a guest, and whoever watches is in the way of who is watched. Without any pause a change comes half as
late again, also when the watcher is SCHED_IDLE: what it has begun holds up others until the next tick. So it sleeps between two
looks.
"""

import select
import subprocess
import sys
import time
from pathlib import Path
from typing import Self

from pyminuteman.ipvs import NetlinkBackend, NoSuchService, ServiceKey

PAUSE_SECONDS = 0.001
PATIENCE_SECONDS = 300.0


class Poller:
    """The process, for who measures."""

    def __init__(self, address: str, port: int, backend: str) -> None:
        command = [sys.executable, "-m", "benchmarks.poller", address, str(port), backend]
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            bufsize=1,
            cwd=Path(__file__).resolve().parents[1],
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self._process.kill()
        self._process.communicate()

    def look(self, *, for_ready: bool | None = None) -> None:
        """From now on, until the backend takes new connections, or takes none; None: until its weight is another."""
        assert self._process.stdin is not None
        self._process.stdin.write("\n" if for_ready is None else f"{int(for_ready)}\n")

    def seen(self) -> float:
        """When that was; TimeoutError if it does not happen. Call it once after each `look`."""
        assert self._process.stdout is not None
        readable, _, _ = select.select([self._process.stdout], [], [], PATIENCE_SECONDS)
        if not readable:
            raise TimeoutError(f"the measured program has stopped working: the kernel had no change for {PATIENCE_SECONDS:g} s")
        return float(self._process.stdout.readline())


def main(address: str, port: int, backend: str) -> None:
    key, last = ServiceKey.tcp(address, port), None
    with NetlinkBackend() as kernel:

        def weight() -> int | None:
            try:
                rows = kernel.statistics(key)[key].destinations
            except NoSuchService:
                return None
            weights = [row.weight for row in rows if row.address == backend]
            return sum(weights) if weights else None

        def is_seen(wanted: str, found: int | None) -> bool:
            return bool(found) == (wanted == "1") if wanted else found != last

        for line in sys.stdin:
            while not is_seen(line.strip(), found := weight()):
                time.sleep(PAUSE_SECONDS)
            print(time.perf_counter(), flush=True)
            last = found


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), sys.argv[3])
