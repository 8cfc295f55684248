"""The checks that only connect, as the C thread makes them on real sockets."""

# ruff: noqa: S311 - dice that a seed replays
import gc
import os
import resource
import signal
import socket
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
import trio

from pyminuteman.health._native import ffi, lib
from pyminuteman.health.checks import TCPCheck
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.monitor import Monitor, Target, open_monitor
from pyminuteman.health.results import Result
from pyminuteman.health.running import lateness
from pyminuteman.host.sysctls import write_sysctl
from tests.support.hanging_checks import Slow, silent_port
from tests.support.host_namespaces import own_namespace
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS, until_async

pytestmark = pytest.mark.trio

OFTEN = CheckPolicy(interval_seconds=0.05, timeout_seconds=PATIENCE_SECONDS, rise=2, fall=2)
IMPATIENT = replace(OFTEN, timeout_seconds=0.2)


@pytest.fixture
def namespace():
    with own_namespace():
        yield


def syn(place, policy=OFTEN) -> Target:
    return Target(TCPCheck(*place[:2], half_open=True), policy)


def descriptors() -> list[str]:
    found = []
    for path in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            found.append(str(path.readlink()))
    return found


def sockets() -> int:
    return sum(name.startswith("socket:") for name in descriptors())


def resources() -> Counter[str]:
    """Descriptors and threads by name. A count would mislead: trio ends an earlier test's idle thread at any time."""
    return Counter([*descriptors(), *map(str, Path("/proc/self/task").iterdir())])


@contextmanager
def closed_port():
    with socket.socket() as unheard:
        unheard.bind(("127.0.0.1", 0))
        yield unheard.getsockname()


@contextmanager
def open_files(limit: int):
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


async def more(monitor, name: str, count: int) -> None:
    goal = monitor.metrics()[f"{name}_total"] + count
    await until_async(lambda: monitor.metrics()[f"{name}_total"] >= goal, lambda: str(monitor.metrics()))


async def test_results_that_repeat_are_counted_and_shown_without_reaching_python(monkeypatch) -> None:
    heard, record = [], Monitor._record
    monkeypatch.setattr(Monitor, "_record", lambda *given, **more: (heard.append(given), record(*given, **more)))
    with socket.create_server(("127.0.0.1", 0)) as server, closed_port() as closed:
        async with open_monitor() as monitor:
            monitor.watch({"up": syn(server.getsockname()), "down": syn(closed)})
            await until_async(lambda: not monitor.metrics()["unconfirmed"])
            before = monitor.known()
            await more(monitor, "passed", 40)
            after = {"up": monitor.health("up"), "down": monitor.known()["down"]}
    for key, health in after.items():
        assert health.checked_at > before[key].checked_at + 1
        assert health == replace(before[key], checked_at=health.checked_at, took_seconds=health.took_seconds)
    metrics = monitor.metrics()
    assert metrics["failed_total"] > 20
    assert metrics["checks_total"] == metrics["passed_total"] + metrics["failed_total"]
    assert len(heard) < metrics["checks_total"] / 2, "on a busy machine some start late, which is news"


@pytest.mark.parametrize("rise", [1, 2, 4])
async def test_the_first_passes_of_a_check_are_one_piece_of_news(monkeypatch, rise) -> None:
    heard, record = [], Monitor._record
    monkeypatch.setattr(Monitor, "_record", lambda *given, **more: (heard.append(given), record(*given, **more)))
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with open_monitor() as monitor:
            with monitor.changes() as changes:
                monitor.watch({"up": syn(server.getsockname(), replace(OFTEN, interval_seconds=0.5, rise=rise))})
                health = (await changes.receive())["up"]
            assert (health.healthy, health.confirmed, health.has_passed) == (True, True, True)
            assert (len(heard), monitor.metrics()["passed_total"]) == (1, rise)


@pytest.mark.parametrize("starts_healthy", [True, False])
@pytest.mark.parametrize("passes", [0, 1, 2])
async def test_a_backend_that_dies_during_its_first_passes_fails_as_in_python(passes, starts_healthy) -> None:
    policy = CheckPolicy(interval_seconds=1, timeout_seconds=PATIENCE_SECONDS, rise=3, fall=2, starts_healthy=starts_healthy)

    async def outcome(*, in_python: bool) -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            async with open_monitor() as monitor:
                monitor.substitutes = lambda: in_python
                target = syn(server.getsockname(), policy)
                if not passes:
                    server.shutdown(socket.SHUT_RDWR)
                with monitor.changes() as changes:
                    monitor.watch({"one": target})
                    await until_async(lambda: monitor.metrics()["passed_total"] >= passes)
                    server.close()
                    health = (await changes.receive())["one"]
                counts = monitor.metrics()["passed_total"], monitor.metrics()["failed_total"]
                found.append((health.healthy, health.confirmed, health.has_passed, health.failure, counts))

    found = []
    await outcome(in_python=False)
    await outcome(in_python=True)
    assert found == [(False, True, passes > 0, Result.REFUSED, (passes, 2))] * 2


async def test_checks_go_on_while_the_loop_is_blocked() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with open_monitor() as monitor:
            monitor.watch({"web": syn(server.getsockname())})

            def repeats_without_the_loop() -> bool:
                before = monitor.metrics()["passed_total"]
                time.sleep(0.3)
                return monitor.metrics()["passed_total"] > before + 1

            await until_async(repeats_without_the_loop)


@pytest.mark.usefixtures("namespace")
@pytest.mark.parametrize("half_open", [True, False])
async def test_a_server_sees_only_the_checks_that_are_not_half_open_and_those_end_in_order(half_open) -> None:
    """They all start together, so each half-open one gets the socket of another, of either family."""
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True, backlog=4096) as server:
        port, addresses = server.getsockname()[1], ["127.0.0.1", "::1", "127.0.0.2", "::ffff:127.0.0.3"] * 10
        Random(1).shuffle(addresses)
        async with open_monitor() as monitor:
            monitor.watch(
                {at: Target(TCPCheck(address, port, half_open=half_open), OFTEN) for at, address in enumerate(addresses)}
            )
            await more(monitor, "passed", 400)
        assert monitor.metrics()["checks_total"] == monitor.metrics()["passed_total"]
        server.setblocking(False)
        endings = []
        with suppress(BlockingIOError):
            while True:
                with server.accept()[0] as connection:
                    endings.append(connection.recv(1))
    assert set(endings) <= {b""}
    assert len(endings) == 0 if half_open else len(endings) >= 400


@pytest.mark.usefixtures("namespace")
@pytest.mark.parametrize(("one", "other"), [("10.1.0.1", "10.2.0.1"), ("fd01::1", "fd02::1")])
async def test_a_socket_that_is_used_again_gets_the_source_address_of_its_new_route(one, other) -> None:
    """Each backend on this host can be reached only from its own address."""
    version = "-6" if ":" in one else "-4"
    lines = [f"address add {address} dev lo" for address in (one, other)]
    lines += [f"rule add from {a} to {b} prohibit pref 1" for a, b in ((one, other), (other, one))]
    lines += ["rule add lookup local pref 2", "rule del pref 0"]
    command = [tool("ip", "iproute2"), version, "-batch", "-"]
    subprocess.run(command, input="\n".join(lines), text=True, check=True)  # noqa: ASYNC221 - see own_namespace
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True) as server:
        async with open_monitor() as monitor:
            monitor.watch({at: syn((address, server.getsockname()[1])) for at, address in enumerate([one, other] * 20)})
            await more(monitor, "checks", 400)
    assert monitor.metrics()["checks_total"] == monitor.metrics()["passed_total"]


@pytest.mark.usefixtures("namespace")
@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
async def test_a_check_that_is_connected_to_itself_fails(address) -> None:
    write_sysctl("net.ipv4.ip_local_port_range", "40000 40000")
    async with open_monitor() as monitor:
        monitor.watch({"web": syn((address, 40000))})
        await until_async(lambda: monitor.health("web").confirmed)
    assert not monitor.health("web").healthy
    assert monitor.health("web").reason.endswith(":40000: nothing listens there (the check was connected to itself)")


async def test_a_silent_backend_times_out_and_nothing_is_left_afterwards() -> None:
    with silent_port() as server:
        before, sockets_before = resources(), sockets()
        async with open_monitor() as monitor:
            assert not resources() - before, "a monitor without such checks needs nothing"
            monitor.watch({"web": syn(server.getsockname(), IMPATIENT)})
            await more(monitor, "timed_out", 5)
            await until_async(lambda: monitor.health("web").reason == "no answer within 0.2 s")
            assert (monitor.health("web").healthy, monitor.health("web").failure) == (False, Result.SILENT)
            monitor.watch({"web": syn(server.getsockname())})
            await until_async(lambda: monitor.metrics()["running"])
            monitor.watch({})
            assert sockets() == sockets_before
            monitor.watch({"web": syn(server.getsockname())})
            await until_async(lambda: monitor.metrics()["running"])
            assert resources() - before
        monitor.watch({"other": syn(server.getsockname())})
        await until_async(lambda: not resources() - before, lambda: f"these are released: {resources() - before}")


STALLING = """
import os, signal, sys, trio
from pyminuteman.health.checks import HTTPCheck, TCPCheck
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.monitor import Target, open_monitor

async def main():
    async with open_monitor() as monitor:
        monitor.watch({"web": Target(TCPCheck("127.0.0.1", int(sys.argv[1])), CheckPolicy(fall=1))})
        while not monitor.metrics()["running"]:
            await trio.sleep(0.01)
        os.kill(os.getpid(), signal.SIGSTOP)
        while not monitor.health("web").reason:
            await trio.sleep(0.01)
        print(monitor.health("web").healthy, monitor.health("web").reason)

trio.run(main)
"""


async def test_a_timeout_is_void_if_the_whole_process_stood_still() -> None:
    with silent_port() as server:
        command = [sys.executable, "-c", STALLING, str(server.getsockname()[1])]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:  # noqa: ASYNC220
            os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)  # noqa: ASYNC222
            await trio.sleep(2)
            process.send_signal(signal.SIGCONT)
            assert process.communicate(timeout=PATIENCE_SECONDS)[0].startswith("True this process did not run for")


@pytest.mark.parametrize("has_thread", [False, True])
async def test_without_a_descriptor_checks_are_void_and_go_on_afterwards(has_thread) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        async with open_monitor() as monitor:
            if has_thread:
                monitor.watch({"first": syn(server.getsockname())})
            with open_files(0):
                monitor.watch({"web": syn(server.getsockname())})
                await more(monitor, "void", 5)
                health = monitor.health("web")
            assert health.healthy
            assert health.reason == "the check could not be made: OSError: [Errno 24] Too many open files"
            await until_async(lambda: monitor.health("web").confirmed and len(monitor._connections))
            assert (monitor.health("web").healthy, monitor.metrics()["failed_total"]) == (True, 0)


async def test_checks_in_c_keep_all_descriptors_until_python_needs_some() -> None:
    with closed_port() as closed:
        async with open_monitor() as monitor:
            monitor.watch({"one": syn(closed), "two": syn(closed)})
            assert monitor._connections.descriptors == monitor._budget
            monitor.watch({"one": syn(closed), "two": Target(Slow(*closed), OFTEN)})
            assert monitor._connections.descriptors == monitor._budget - 2


def descriptors_of_a_child() -> list[str]:
    """They can differ from the parent's without a monitor, because a child also gives up the sockets of clients and nodes."""
    reading, writing = os.pipe()
    pipe = str(Path(f"/proc/self/fd/{reading}").readlink())
    if not (child := os.fork()):
        try:
            os.write(writing, "\n".join(name for name in descriptors() if name != pipe).encode())
        finally:
            os._exit(0)
    os.close(writing)
    with os.fdopen(reading) as answer:
        names = answer.read().splitlines()
    os.waitpid(child, 0)
    assert names
    return sorted(names)


async def test_a_forked_child_has_none_of_the_descriptors_and_the_parent_goes_on() -> None:
    with silent_port() as silent, socket.create_server(("127.0.0.1", 0)) as server:
        gc.collect()  # what earlier tests have left must not be closed in the middle of this one
        before = descriptors_of_a_child()
        async with open_monitor() as monitor:
            busy = {number: syn(server.getsockname()) for number in range(300)}
            monitor.watch(busy | {"hangs": syn(silent.getsockname())})
            await more(monitor, "passed", 600)
            for _ in range(20):
                assert descriptors_of_a_child() == before
                await trio.sleep(0.007)
            await more(monitor, "passed", 600)
            assert monitor.metrics()["running"] >= 1
    assert monitor.metrics()["checks_total"] == monitor.metrics()["passed_total"]


async def test_one_place_gets_half_of_the_descriptors_and_delays_no_other(monkeypatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (128, 128))
    monkeypatch.setattr(lateness, "_STARVED_SECONDS", 0.2)
    with silent_port() as silent, socket.create_server(("127.0.0.1", 0)) as server:
        before, crowd = sockets(), {number: syn(silent.getsockname()) for number in range(100)}
        async with open_monitor() as monitor:
            monitor.watch(crowd)
            await until_async(lambda: monitor.metrics()["late"] == 84, lambda: str(monitor.metrics()))
            assert (monitor.metrics()["running"], monitor.metrics()["waiting"], sockets() - before) == (16, 84, 16)
            monitor.watch(crowd | {"good": syn(server.getsockname())})
            await more(monitor, "passed", 5)
            monitor.watch({})
            assert [monitor.metrics()[name] for name in ("running", "waiting", "late")] == [0, 0, 0]


async def test_silent_backends_get_half_of_the_descriptors_and_take_turns(monkeypatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (32, 32))
    with ExitStack() as stack:
        places = [stack.enter_context(silent_port()).getsockname() for _ in range(12)]
        async with open_monitor() as monitor:
            monitor.watch({place: syn(place, IMPATIENT) for place in places})
            await until_async(lambda: not monitor.metrics()["unconfirmed"])
            began, running = trio.current_time(), set()

            def all_were_checked_again() -> bool:
                running.add(monitor.metrics()["running"])
                return all(health.checked_at > began for health in monitor.known().values())

            await until_async(all_were_checked_again)
    assert max(running) == 4


async def test_checks_in_the_thread_and_in_tasks_stay_within_one_limit(monkeypatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (32, 32))
    with ExitStack() as stack:
        places = [stack.enter_context(silent_port()).getsockname() for _ in range(10)]
        async with open_monitor() as monitor:
            in_tasks = {number: Target(Slow(f"host{number}", 80), OFTEN) for number in range(10)}
            monitor.watch({place: syn(place) for place in places} | in_tasks)
            await until_async(lambda: monitor.metrics()["waiting"] == 12, lambda: str(monitor.metrics()))
            assert (monitor.metrics()["running"], sum(bool(target.check.starts) for target in in_tasks.values())) == (8, 4)


async def test_more_checks_than_a_processor_can_make_are_reported_as_late(monkeypatch) -> None:
    monkeypatch.setattr(lateness, "_LASTING_SECONDS", 0.1)
    with closed_port() as closed:
        target = Target(TCPCheck(*closed), replace(OFTEN, fall=1))
        async with open_monitor() as monitor:
            monitor.watch(dict.fromkeys(range(20_000), target))  # 400,000 a second
            await until_async(lambda: monitor.metrics()["late"] > 100)
            assert monitor.metrics()["waiting"] == 0, "or the status would blame the limit of open files"
            monitor.watch({0: target})
            await until_async(lambda: not monitor.metrics()["late"])


@pytest.mark.parametrize("seed", range(3))
async def test_each_result_reaches_its_own_backend_while_the_list_keeps_changing(seed) -> None:
    dice = Random(seed)
    with socket.create_server(("127.0.0.1", 0)) as server, closed_port() as closed, silent_port() as silent:
        places = {"up": server.getsockname(), "down": closed, "silent": silent.getsockname()}
        expected = {"up": {""}, "down": {"", f"127.0.0.1:{closed[1]}: Connection refused"}, "silent": {""}}
        everything = {(kind, number): syn(place) for kind, place in places.items() for number in range(60)}
        before = sockets()
        async with open_monitor(dice=dice) as monitor:
            for _ in range(150):
                monitor.watch({key: target for key, target in everything.items() if dice.random() < 0.8})
                await trio.sleep(dice.random() / 100)
                for (kind, _number), health in monitor.known().items():
                    assert health.reason in expected[kind]
                    assert kind == "up" or not health.has_passed
            assert min(monitor.metrics()["passed_total"], monitor.metrics()["failed_total"]) > 100
            monitor.watch({})
            await until_async(lambda: sockets() == before)
            assert (monitor.metrics()["running"], monitor.metrics()["waiting"]) == (0, 0)


@pytest.mark.parametrize("order", [{"id": 2**32 - 1}, {"was_silent": 2}, {"routine": {"counter": 3}}], ids=str)
async def test_an_order_that_would_reach_outside_of_an_array_is_refused(order) -> None:
    out = ffi.new("struct pmm_checks **")
    assert lib.pmm_checks_new(out, 0, 1) == 0
    with ffi.gc(out[0], lib.pmm_checks_free) as checks:
        assert lib.pmm_checks_order(checks, ffi.new("struct pmm_order *", {"port": 1, **order}), 1, 8, 8) == -22
