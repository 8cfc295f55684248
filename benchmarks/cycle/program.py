"""The programs that use the library. Each reads a JSON document, builds all its objects anew, and hands them over.

    python program.py LANE DIRECTORY

A program prints its clocks when its imports are done, and whenever the kernel has the document. Each line on its
standard input makes it read the document again. Another checkout's Python runs this file too, so it imports no other benchmark.
"""

import json
import sys
import time
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import Any

VIP_PORT = 80
PATIENCE_SECONDS = 200

Document = list[dict[str, Any]]


def print_clocks() -> None:
    print(time.perf_counter(), time.process_time(), flush=True)


def follow(directory: Path, apply: Callable[[Document], object]) -> None:
    while True:
        apply(json.loads((directory / "table.json").read_text()))
        print_clocks()
        if not sys.stdin.readline():
            return


def run_table(directory: Path, *, cached: bool) -> None:
    from pyminuteman import Destination, IPVSTable, Scope, Service  # noqa: PLC0415 - a program imports only what it needs

    service = lru_cache(maxsize=200_000)(Service.tcp) if cached else Service.tcp
    destination = lru_cache(maxsize=200_000)(Destination) if cached else Destination

    def converge(document: Document) -> None:
        desired = {}
        for row in document:
            desired[service(row["vip"], VIP_PORT)] = [
                destination(backend["address"], backend["port"], weight=backend["weight"]) for backend in row["backends"]
            ]
        table.converge(desired, audit=False)  # the first call reads the kernel in any case

    print_clocks()
    with IPVSTable(scope=Scope.everything()) as table:
        follow(directory, converge)


def run_node(directory: Path, *, is_teacher: bool, cached: bool) -> None:
    """A teacher only gives its table to another node."""
    from pyminuteman import VIP, Backend, VIPSettings, open_node  # noqa: PLC0415 - see above

    make_backend = lru_cache(maxsize=200_000)(Backend) if cached else Backend

    def set_vips(document: Document) -> None:
        vips = []
        for row in document:
            backends = [make_backend(**backend) for backend in row["backends"]]
            vips.append(VIP.tcp(row["vip"], VIP_PORT, backends, VIPSettings(second_chance=False)))
        node.set_vips(vips, timeout_seconds=PATIENCE_SECONDS)

    options = json.loads((directory / ("teacher.json" if is_teacher else "options.json")).read_text())
    if is_teacher:
        from pyminuteman.testing.fake_kernel import FakeKernel  # noqa: PLC0415 - see above

        options["kernel"] = FakeKernel(real_checks=True)
    print_clocks()
    with open_node(**options) as node:
        follow(directory, set_vips)


def run_learner(directory: Path) -> None:
    """It cannot know when it has the whole table, so it prints its clocks after each write to the kernel."""
    from pyminuteman import open_node  # noqa: PLC0415 - see above
    from pyminuteman.ipvs import NetlinkBackend  # noqa: PLC0415 - see above

    execute = NetlinkBackend.execute

    def execute_and_print(*words: Any, **more: Any) -> Any:
        result = execute(*words, **more)
        print_clocks()
        return result

    NetlinkBackend.execute = execute_and_print
    print_clocks()
    with open_node(**json.loads((directory / "options.json").read_text())):
        sys.stdin.read()


def main(lane: str, directory: str) -> None:
    if lane in {"node", "cached-node", "teacher"}:
        run_node(Path(directory), is_teacher=lane == "teacher", cached=lane == "cached-node")
    elif lane == "learner":
        run_learner(Path(directory))
    else:
        run_table(Path(directory), cached=lane == "cached-table")


if __name__ == "__main__":
    main(*sys.argv[1:])
