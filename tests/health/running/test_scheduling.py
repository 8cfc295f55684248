"""Hanging checks delay no others, connections need no task, and checks that stay behind are reported."""

import resource
import socket
import ssl
from itertools import pairwise

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from pyminuteman.controller.backends.watchers.prober import Prober
from pyminuteman.health.checks import HTTPCheck, TCPCheck
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.monitor import Target, open_monitor
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import attempt
from pyminuteman.health.targets import _AtOtherPort, target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.views.problems.vips import of_backends
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import Backend, BackendKey
from pyminuteman.vips.table.desired import DesiredTable
from tests.api.double import observation
from tests.support.hanging_checks import Slow, silent_port
from tests.support.virtual_time import on_virtual_clock, running
from tests.support.waiting import PATIENCE_SECONDS, until_async

AT_ONCE = CheckPolicy(interval_seconds=0.05, timeout_seconds=PATIENCE_SECONDS, rise=1, fall=1)


class Tasks(trio.abc.Instrument):
    spawned = 0

    def task_spawned(self, task) -> None:
        del task
        self.spawned += 1


@pytest.mark.parametrize("seconds", [1, 3, 3600])
@pytest.mark.parametrize(("hosts", "open_files"), [(1, 1024), (1, 65536), (500, 65536)])
@on_virtual_clock
async def test_the_first_hang_of_many_checks_delays_no_other(seconds, hosts, open_files, monkeypatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (open_files, open_files))
    policy = CheckPolicy(timeout_seconds=seconds, interval_seconds=1, jitter=0)
    good = Slow("host0", 81, 0)
    crowd = {number: Target(Slow(f"host{number % hosts}", 80), policy) for number in range(500)}
    async with open_monitor() as monitor:
        monitor.watch({"good": Target(good, policy)})
        await trio.sleep(5)
        monitor.watch({"good": Target(good, policy)} | crowd)
        for _ in range(10):
            await trio.sleep(1)
            assert monitor.metrics()["running"] <= open_files // 4
    assert len(good.starts) >= 14
    assert max(later - earlier for earlier, later in pairwise(good.starts)) <= 1.11


@pytest.mark.parametrize(
    ("check", "are_together"),
    [
        (target_of(HealthCheck("https"), CheckPolicy(), Backend("127.0.0.1", 1), Protocol.TCP).check, True),
        (target_of(HealthCheck("grpcs", port=2), CheckPolicy(), Backend("127.0.0.1", 1), Protocol.TCP).check, True),
        (HTTPCheck(address="127.0.0.1", port=1, tls=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)), True),
        (target_of(HealthCheck("udp"), CheckPolicy(), Backend("127.0.0.1", 1), Protocol.UDP).check, False),
    ],
    ids=["https", "grpcs", "with a context", "udp"],
)
@on_virtual_clock
async def test_only_checks_over_tls_start_together(check, are_together) -> None:
    stand_in = Slow("host0", 80, 0)
    async with open_monitor() as monitor:
        monitor.substitute = lambda _: stand_in
        monitor.watch(dict.fromkeys(range(200), Target(check)))
        await trio.sleep(5)
        stand_in.starts.clear()
        await trio.sleep(10)
    assert len(stand_in.starts) >= 900
    assert (len(set(stand_in.starts)) <= 201) == are_together


@on_virtual_clock
async def test_checks_that_stay_behind_are_a_problem_until_they_catch_up() -> None:
    targets = {number: Target(Slow(f"host{number}", 80, 0.04)) for number in range(100)}
    async with open_monitor(concurrency=1) as monitor:
        monitor.watch(targets)
        await trio.sleep(8)
        assert monitor.metrics()["late"] == 0
        await trio.sleep(30)
        problems = [text for _, text in of_backends(observation(health_metrics=monitor.metrics())) if "late" in text]
        assert len(problems) == 1
        assert "checks of 100 backends run late" in problems[0]
        assert "health.concurrency" in problems[0]
        monitor.watch({0: targets[0]})
        await trio.sleep(5)
        assert monitor.metrics()["late"] == 0


@pytest.mark.parametrize(("waiting", "fix"), [(0, "processor time"), (7, "health.concurrency")])
def test_the_advice_for_late_checks_fits_the_cause(waiting, fix) -> None:
    assert any(fix in text for _, text in of_backends(observation(health_metrics={"late": 3, "waiting": waiting})))


@on_virtual_clock
async def test_one_stall_makes_no_check_late() -> None:
    async with open_monitor() as monitor:
        monitor.watch({number: Target(Slow(f"host{number}", 80, 0.01)) for number in range(200)})
        await trio.sleep(5)
        trio.lowlevel.current_clock().jump(30)
        for _ in range(100):
            await trio.sleep(0.1)
            assert monitor.metrics()["late"] == 0


@pytest.mark.trio
async def test_connections_need_no_task_and_end_as_a_single_check_does() -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=1000) as server, socket.socket() as unheard:
        unheard.bind(("127.0.0.1", 0))
        checks = [
            TCPCheck(*server.getsockname()),
            TCPCheck(*server.getsockname(), half_open=True),
            TCPCheck(*unheard.getsockname()),
            TCPCheck(*unheard.getsockname(), refusal_passes=True),
            _AtOtherPort(TCPCheck(*unheard.getsockname()), BackendKey(*unheard.getsockname()), is_at_its_host=False),
        ]
        alone = [await attempt(check, PATIENCE_SECONDS) for check in checks]
        async with open_monitor() as monitor:
            trio.lowlevel.add_instrument(tasks := Tasks())
            monitor.watch({number: Target(check, AT_ONCE) for number, check in enumerate(checks)})
            await until_async(lambda: not monitor.metrics()["unconfirmed"])
            found = [(health.failure or Result.PASSED, health.reason) for health in monitor.known().values()]
    assert found == [(outcome.result, outcome.reason) for outcome in alone]
    assert tasks.spawned == 0


@pytest.mark.trio
async def test_a_probe_that_was_missed_still_hears_a_late_answer(mock_clock) -> None:
    with silent_port() as server:
        key, prober = BackendKey(*server.getsockname()), Prober(DesiredTable())
        probes = prober.states.probes.backend(key, key)
        async with running(prober.run):
            await wait_all_tasks_blocked()
            trio.lowlevel.add_instrument(tasks := Tasks())
            prober.states.probes.ask(key, trio.current_time())
            prober.wake()
            for _ in range(2):
                await wait_all_tasks_blocked()
                mock_clock.jump(0.21)
            await wait_all_tasks_blocked()
            assert (probes.result, probes.reason) == (Result.SILENT, "no answer within 0.2 s")
            assert prober.states.probes.probes_total == 2
            prober.listeners.append((told := trio.Event()).set)
            server.accept()[0].close()  # the SYN that Linux repeats now finds room
            await told.wait()
            assert (probes.result, prober.states.probes.probes_total, tasks.spawned) == (Result.PASSED, 2, 0)
