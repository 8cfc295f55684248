"""A question about one VIP, backend or node costs only its answer. The commands ask a real node with a fake kernel."""

import re
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from click.testing import CliRunner

from pyminuteman import VIP, Backend, HealthCheck, VIPSettings, open_node
from pyminuteman.api import schema
from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonRefused
from pyminuteman.api.options import ApiOptions
from pyminuteman.cli import trace
from pyminuteman.cli.application import Application
from pyminuteman.cli.root import root
from pyminuteman.controller.backends.steering import Steering
from pyminuteman.controller.backends.watchers.signs_of_life import OpenConnections
from pyminuteman.controller.connection_watch import ConnectionWatch
from pyminuteman.health.monitor import Monitor
from pyminuteman.ipvs import Destination, ServiceKey
from pyminuteman.ipvs.plan import Plan, RemoveDestination
from pyminuteman.node.node import parts_of
from pyminuteman.server.application import open_api
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.views.problems import problems
from pyminuteman.vips.model import ContainerKey, VIPName
from tests.support.calls import calls_of
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio

HTTP = VIPSettings(check=HealthCheck("http", path="/health"))
SHARED, SICK, OWN = Backend("10.0.0.5", 8080), Backend("10.0.0.9", 8080), Backend("10.0.0.7", 80, agent="127.0.0.1")
BLUE = ContainerKey("", 80, "blue")
LARGE = VIP.tcp("198.18.1.1", 80, [Backend(f"10.1.0.{at}", 80) for at in range(1, 41)], HTTP)
VIPS = [
    VIP.tcp("198.18.0.1", 80, [SHARED, SICK, OWN], HTTP),
    VIP.udp("198.18.0.1", 80, [SHARED]),
    VIP.tcp("198.18.0.1", 81, [SICK]),
    VIP.tcp("198.18.0.2", 80, [Backend("10.0.0.5", 8080, name="web1"), Backend("10.0.0.6", 8080, backup=True)]),
    VIP.tcp("198.18.0.3", 80, []),
    VIP.tcp(VIPName("/Shop", "marathon"), 80, [Backend("10.0.0.8", 1, container=BLUE), Backend("fd00::8", 1, container=BLUE)]),
    LARGE,
    *(VIP.tcp("198.18.2.1", port, [Backend("10.2.0.1", port)]) for port in range(1, 21)),
]


@pytest.fixture(autouse=True)
def _no_readings_by_timers(monkeypatch):
    """These two read the kernel at their own pace, which is no cost of a question."""

    async def idle(*_):
        await trio.sleep_forever()

    monkeypatch.setattr(OpenConnections, "watch", idle)
    monkeypatch.setattr(ConnectionWatch, "run", idle)


class Asked:
    def __init__(self, node, kernel, path):
        self.node, self.kernel, self.path = node, kernel, path

    async def run(self, line):
        """The exit code and the output of a command, without its times."""
        words = [*line.split(), "--socket", str(self.path)]
        result = await trio.to_thread.run_sync(partial(CliRunner().invoke, root, words, obj=Application(interactive=False)))
        assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
        return result.exit_code, re.sub(r"\S+( \S+)? ago|\d{4}-\S+Z", "", result.output)

    async def get(self, route, **query):
        with DaemonClient(self.path) as client:
            return await trio.to_thread.run_sync(client.get, route, query)


@asynccontextmanager
async def asked(directory):
    kernel = FakeKernel()
    kernel.set_healthy(SICK, False)
    settings = {"health": {"interval_seconds": 0.5, "rise": 1, "fall": 1}}
    async with open_node(name="one", bind="127.0.0.1:0", kernel=kernel, settings=settings) as node:
        await node.set_vips(VIPS)
        runner = parts_of(node).runner
        await until_async(lambda: any(runner.state.failed_open) and not runner.monitor.metrics()["unconfirmed"])
        await node.wait_ready("10.1.0.40:80")
        async with open_api(parts_of(node).api(), ApiOptions(socket=directory / "api.sock")):
            yield Asked(node, kernel, directory / "api.sock")


def ignore_queries(monkeypatch):
    """The daemon then lists everything."""
    get = DaemonClient.get
    monkeypatch.setattr(DaemonClient, "get", lambda client, route, _query=None: get(client, route))


def readings_of_all_checks(monkeypatch):
    """A function that counts them, except those that the node makes now and then for its latencies."""
    readings, own = calls_of(monkeypatch, Monitor, "known"), calls_of(monkeypatch, Steering, "round_trips")
    return lambda: len(readings) - len(own)


async def test_commands_say_the_same_as_with_the_whole_listing(tmp_path, monkeypatch):
    async with asked(tmp_path) as daemon:
        (shop,) = (await daemon.get("/v1/backends", of="shop"))["vips"]
        six = f"[{shop['addresses'][1].upper()}]:80"
        names = ["TCP://198.18.0.1:80", "198.18.0.1:80", "198.18.0.1:81", "198.18.0.3:80", "198.18.0.1", "nothing", "\udcff"]
        names += ["Shop", "/shop", "shop.marathon:80", shop["vip"], shop["dns_name"], f"{shop['dns_name']}:80", six, "é" * 9000]
        lines = [f"vips check {name}" for name in names]
        lines += ["vips list -o wide", "backends --out", "backends 198.18.0.1:80 -o json", "backends 198.18.0.1:81 --out"]
        backends = ["10.0.0.5:8080", "WEB1:8080", "web1:8080 --vip udp://198.18.0.1:80", "10.0.0.8:1 --vip shop", "web2:1"]
        lines += [f"drain backend {backend} --dry-run" for backend in backends]
        lines += ["undrain backend web2:1 --vip shop --dry-run -o json", "undrain node one --dry-run -o json"]
        said = {line: await daemon.run(line) for line in lines}
        traced = [await trio.to_thread.run_sync(traced_as, daemon.path, typed) for typed in TRACED]
        ignore_queries(monkeypatch)
        assert said == {line: await daemon.run(line) for line in lines}
        assert traced == [await trio.to_thread.run_sync(traced_as, daemon.path, typed) for typed in TRACED]
    assert said[f"vips check {six}"] == (0, "tcp:///Shop@marathon:80: 2 working backends\n")
    assert "[fd00::8]:1 (blue) (in): no other" in said["drain backend 10.0.0.8:1 --vip shop --dry-run"][1]


TRACED = ["198.18.0.2", "tcp://198.18.0.1:80", "tcp://shop:80", "shop"]


def traced_as(path, typed):
    known, refused, silence = trace._ask_daemon(path, typed)
    chosen = trace._choose(typed, known, refused, silence)
    return chosen._replace(notes=len(chosen.notes))


async def test_a_question_builds_only_the_rows_of_its_answer(tmp_path, monkeypatch):
    rows_and_services = {
        "vips check 198.18.1.1:80": (0, 1),
        "backends tcp://198.18.0.1:80": (3, 1),
        "drain backend 10.1.0.1:80 --dry-run": (1, 0),
        "drain backend 10.0.0.5:8080 --dry-run": (3, 0),
        "weight 10.0.0.5:8080 2 --vip 198.18.0.2:80 --dry-run": (1, 0),
        "drain node one --dry-run": (1, 0),
    }
    async with asked(tmp_path) as daemon:
        rows, readings = calls_of(monkeypatch, schema.Backend, "__init__"), calls_of(monkeypatch, daemon.kernel, "statistics")
        all_checks = readings_of_all_checks(monkeypatch)
        for line, expected in rows_and_services.items():
            del rows[:], readings[:]
            assert (await daemon.run(line))[0] == 0
            assert (len(rows), len(readings)) == expected, line
            assert (None,) not in readings
        for route in ("status", "members", "topology", "drains", "history", "vips"):
            await daemon.get(f"/v1/{route}")
        assert all_checks() == 0


async def test_a_drain_and_its_waits_read_only_its_services(tmp_path, monkeypatch):
    async with asked(tmp_path) as daemon:
        readings, all_checks = calls_of(monkeypatch, daemon.kernel, "statistics"), readings_of_all_checks(monkeypatch)
        await daemon.node.drain(backend="10.1.0.1:80")
        await daemon.node.wait_drained(backend="10.1.0.1:80")
        assert await parts_of(daemon.node).waits.why_not_checked("10.1.0.1:80", "") == ""
        await daemon.node.undrain(backend="10.1.0.1:80")
        await daemon.node.wait_ready("10.1.0.1:80")
        assert set(readings) == {(ServiceKey.tcp("198.18.1.1", 80),)}
        assert all_checks() == 0


async def test_the_pages_statistics_read_the_destinations_of_open_vips_only(tmp_path, monkeypatch):
    async with asked(tmp_path) as daemon:
        everything = (await daemon.get("/v1/statistics"))["services"]
        readings = calls_of(monkeypatch, daemon.kernel, "statistics")
        some = (await daemon.get("/v1/statistics", of=str(LARGE.key)))["services"]
    assert some == [row if row["vip"] == str(LARGE.key) else row | {"backends": []} for row in everything]
    assert readings == [(ServiceKey.tcp("198.18.1.1", 80),)]


async def test_a_backend_that_the_kernel_lacks_does_not_count_as_working(tmp_path):
    async with asked(tmp_path) as daemon:
        daemon.kernel.execute(Plan.of([RemoveDestination(ServiceKey.tcp("198.18.1.1", 80), Destination("10.1.0.1", 80))]))
        assert await daemon.run("vips check 198.18.1.1:80") == (0, "tcp://198.18.1.1:80: 39 working backends\n")


async def test_the_status_and_the_drain_of_a_node_still_explain_checks(tmp_path):
    async with asked(tmp_path) as daemon:
        status = parts_of(daemon.node).status
        assert problems(await status.observe_problems()) == problems(await status.observe())
        assert "no node runs the health checks of tcp:///Shop" in (await daemon.run("drain node one --dry-run"))[1]
        for query in ({"backend": "10.0.0.5"}, {"out": "yes"}):
            with pytest.raises(DaemonRefused) as caught:
                await daemon.get("/v1/backends", **query)
            assert caught.value.code == "bad_parameter"
