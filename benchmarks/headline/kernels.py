"""The guest as the machine sees it: it is booted on the daemons' Ethernet segment, and its IPVS tables are read."""

import json
import socket
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from errno import ETIMEDOUT
from typing import Any

from benchmarks.guests import failure
from benchmarks.headline import relay
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.ipvs import KernelError, NetlinkBackend, Snapshot
from pyminuteman.membership import take_realtime_priority
from pyminuteman.testing.kernel_guest import Guest
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.owned_namespaces import run_lines, thread_inside

TAP = "guest"
SECONDS = 600.0


class Kernels:
    """All tables, and whatever else is in the guest. See :func:`booted`."""

    def __init__(self, cluster: ClusterNamespaces, release: str) -> None:
        self.release = release
        paths = [f"/run/netns/{cluster.namespace(node)}" for node in range(cluster.size)]
        with in_namespace(paths[-1], lambda: socket.create_connection((relay.GUEST, relay.PORT))) as connection:
            self._lines = connection.makefile("rw")
        self._tables = [self._table(path) for path in paths]

    def close(self) -> None:
        """Once: the guest ends."""
        for table in self._tables:
            table.close()
        self._lines.close()

    def _table(self, path: str) -> NetlinkBackend:
        return NetlinkBackend(opener=lambda *words: in_namespace(path, lambda: relay.open_in_guest(*words)))

    def tell(self, words: Any = None) -> None:
        """Have the guest do what comes next."""
        self._lines.write(json.dumps(words) + "\n")
        self._lines.flush()

    def hear(self) -> Any:
        """What came of it, once it is done."""
        return json.loads(self._lines.readline())

    def go_on(self) -> Any:
        """Both."""
        self.tell()
        return self.hear()

    def table(self, node: int) -> Snapshot:
        """As it is now."""
        try:
            return self._tables[node].read()
        except KernelError as error:
            if error.errno != ETIMEDOUT:
                raise
        return self._tables[node].read()  # the relay is UDP, and sends nothing twice


class Casualties:
    """Counts, in a table, what is left of the dead, and who else is out.

    Args:
        dead: Their addresses.
        alive: How many destinations are elsewhere.
    """

    def __init__(self, dead: Iterable[str], alive: int) -> None:
        self._dead = frozenset(dead)
        self._alive = alive

    def __call__(self, table: Snapshot) -> tuple[int, int, int]:
        """How many rows of the dead have a weight, how many there are, and how many of the others have none or are missing."""
        rows = [row for destinations in table.values() for row in destinations]
        dead = [row.weight for row in rows if row.address in self._dead]
        working = sum(row.weight > 0 for row in rows if row.address not in self._dead)
        return sum(weight > 0 for weight in dead), len(dead), self._alive - working


@contextmanager
def booted(cluster: ClusterNamespaces, module: str, about: Any) -> Iterator[Kernels]:
    """A guest that runs this module, which is told what it is about in JSON.

    Raises:
        GuestUnavailableError: There can be none here.
        RuntimeError: It ended; what it says comes on standard error.
    """
    run_lines([f"tuntap add {TAP} mode tap", f"link set {TAP} master bridge0 up"], namespace=cluster.hub)
    command = [sys.executable, "-m", module, json.dumps(about)]
    guest = Guest(command, devices=[f"vec0:transport=tap,ifname={TAP}"], rw=[], timeout=4 * SECONDS)
    talked = threading.Event()
    said, ended = bytearray(), []

    def hear(data: bytes) -> None:
        said.extend(data)
        if b"\n" in said:
            talked.set()

    def run() -> None:
        try:
            # For this thread and the guest that it starts: a kernel does not wait for processes.
            take_realtime_priority(hand_on=True)
            with thread_inside(cluster.hub):
                ended.append(guest.run(hear))
        except Exception as error:  # noqa: BLE001 - raised below
            ended.append(error)
        talked.set()

    thread = threading.Thread(target=run, name="guest")
    thread.start()
    try:
        talked.wait()
        if ended:
            raise ended[0] if isinstance(ended[0], Exception) else RuntimeError("the guest ended early")
        with closing(Kernels(cluster, said.decode().strip())) as kernels:
            yield kernels
    except Exception:
        # The caller notices a dead or hanging guest only as a timeout or a closed socket, which does not tell the cause.
        status = ended[0] if ended and isinstance(ended[0], int) else None
        print(failure(status, guest.console), file=sys.stderr)
        raise
    finally:
        guest.kill()
        thread.join()
