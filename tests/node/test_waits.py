"""Waiting for a backend and for a drain, with the health that a test gives to its FakeKernel."""

import socket
from dataclasses import replace

import pytest

from pyminuteman import VIP, Destination, HealthCheck, IPVSTable, ServiceKey, VIPSettings, open_node
from pyminuteman.node import NoSuchThing, NotBalanced, NotDrained
from pyminuteman.node.node import parts_of
from pyminuteman.node.tasks import fresh_checks
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.calls import calls_of
from tests.support.cluster.owned_namespaces import run_lines
from tests.support.node.checked_vip import FIRST, HTTP, QUICK, SECOND, times_out, web
from tests.support.node.one_vip import BOTH, ONE, TWO, WEB, member, rows
from tests.support.node.operating import nowhere  # noqa: F401 - a fixture
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio


@pytest.mark.parametrize("check", [None, HTTP, HealthCheck("exec", command=["/bin/false", "{address}"])])
async def test_a_backend_is_ready_only_while_it_passes_its_check(check):
    kernel = FakeKernel()
    kernel.set_healthy(FIRST, False)
    async with open_node(kernel=kernel, settings=QUICK) as node:
        await node.set_vips(web(check, ONE))
        await times_out(node.wait_ready, "the test has made it unhealthy", backend=FIRST)
        assert (await node.vips())[0].backends[0].state == "in", "the VIP fails open"
        await node.set_vips(web(check, ONE, TWO))
        await node.wait_ready(SECOND)
        await until_async(lambda: not rows(kernel)["198.18.0.1:80"].get("10.0.0.5"))
        kernel.set_healthy(FIRST, True)
        await node.wait_ready(FIRST, vip="tcp://198.18.0.1:80")
        assert rows(kernel) == BOTH


@pytest.mark.parametrize("check", [None, HTTP])
async def test_a_canary_with_weight_0_is_vetted_on_every_node(check):
    kernels = FakeKernel(), FakeKernel()
    async with member("a", kernels[0], settings=QUICK) as a, member("b", kernels[1], a, settings=QUICK) as b:
        for kernel in kernels:
            kernel.set_healthy(FIRST, False)  # the release that it is to replace
            kernel.set_healthy(SECOND, False)
        await a.set_vips(web(check, ONE, replace(TWO, weight=0)))
        await times_out(a.wait_ready, "fails its health check", backend=SECOND)
        for kernel in kernels:
            kernel.set_healthy(SECOND, True)
        for node in a, b:
            await node.wait_ready(SECOND, timeout_seconds=20)
        assert rows(kernels[0])["198.18.0.1:80"]["10.0.0.6"] == 0


async def test_weight_0_hides_neither_a_drain_nor_the_word_of_a_source():
    async with open_node(kernel=FakeKernel(), settings=QUICK) as node:
        await node.set_vips(web(None, ONE, replace(TWO, weight=0, is_halted=True)))
        await node.set_weight(FIRST, 0)
        await node.wait_ready(FIRST)
        await node.drain(backend=FIRST)
        await times_out(node.wait_ready, "an operator drains it", backend=FIRST)
        await node.set_weight(SECOND, 0)
        await times_out(node.wait_ready, "weight 0", backend=SECOND)


async def test_an_old_result_does_not_make_a_backend_ready():
    kernel = FakeKernel()
    async with open_node(kernel=kernel, settings={"health": {"interval_seconds": 3600}}) as node:
        await node.set_vips(web(HTTP, ONE))
        await node.wait_ready(FIRST)
        kernel.set_healthy(FIRST, False)
        await times_out(node.wait_ready, "fails its health check", backend=FIRST)


async def test_the_wait_for_a_backend_of_many_vips_checks_once_and_reads_the_kernel_once(monkeypatch):
    async with open_node(kernel=FakeKernel(), settings=QUICK) as node:
        await node.set_vips([VIP.tcp("198.18.0.1", port, [ONE]) for port in range(1, 21)])
        await node.wait_ready(FIRST)
        readings, checks = calls_of(monkeypatch, IPVSTable, "packed_statistics"), calls_of(monkeypatch, fresh_checks, "attempt")
        await node.wait_ready(FIRST)
        assert (len(readings), len(checks)) == (1, 1)
        assert await parts_of(node).waits.why_not_checked(FIRST, "") == ""
        assert len(checks) == 2


async def test_the_error_says_what_else_is_in_the_way():
    async with open_node(kernel=FakeKernel(), settings=QUICK) as node:
        await times_out(node.wait_ready, "there is no backend", backend=FIRST)
        with pytest.raises(NoSuchThing, match="has no port"):
            await node.wait_ready("10.0.0.5")
        with pytest.raises(ValueError, match="timeout_seconds"):
            await node.wait_ready(FIRST, timeout_seconds=float("inf"))
        with pytest.raises(NotBalanced):
            await node.set_vips([replace(WEB, settings=VIPSettings(scheduler="nonesuch"))])
        await times_out(node.wait_ready, "kernel does not use it", backend=FIRST)
        await node.set_vips([*web(None, ONE, replace(TWO, backup=True)), VIP.udp("198.18.0.2", 53, [ONE])])
        await node.wait_ready(SECOND)
        await times_out(node.wait_ready, "udp://198.18.0.2:53, no health check", backend=FIRST)
        await node.drain(backend=SECOND)
        await times_out(node.wait_ready, "an operator drains it", backend=SECOND)


@pytest.mark.parametrize("check", [None, HTTP])
async def test_a_backend_that_another_node_checks(check):
    kernels = FakeKernel(), FakeKernel()
    at_home = QUICK | {"node": {"addresses": ["10.0.0.5"]}}
    async with member("a", kernels[0], settings=at_home) as a, member("b", kernels[1], a, settings=QUICK) as b:
        for kernel in kernels:
            kernel.set_healthy(FIRST, False)
        await a.set_vips(web(check, ONE))
        await times_out(b.wait_ready, "fails its health check", backend=FIRST)
        for kernel in kernels:
            kernel.set_healthy(FIRST, True)
        await b.wait_ready(FIRST)


async def test_a_drain_waits_for_the_connections_of_other_hosts():
    kernel, row = FakeKernel(), (ServiceKey.tcp("198.18.0.1", 80), Destination("10.0.0.5", 8080))
    async with member("a", FakeKernel()) as a, member("b", kernel, a):
        await a.set_vips([WEB])
        await until_async(lambda: rows(kernel) == BOTH)
        with pytest.raises(NotDrained, match="is not drained"):
            await a.wait_drained(backend=FIRST)
        kernel.connect(*row, active=1)
        await a.drain(backend=FIRST)
        await times_out(a.wait_drained, "there are connections at b. It stays drained", backend=FIRST)
        kernel.connect(*row, active=0)
        await a.wait_drained(backend=FIRST)
        await a.set_vips(web(None, TWO))
        with pytest.raises(NotDrained, match="has been removed"):
            await a.wait_drained(backend=FIRST)
        await a.drain(node="b")
        await a.wait_drained(node="b")


async def test_what_a_test_says_of_a_backend_replaces_a_real_check_that_keeps_passing():
    run_lines(["address add 10.0.0.5/32 dev lo", "address add 10.0.0.6/32 dev lo"])
    kernel = FakeKernel(real_checks=True)
    with socket.create_server(("", 8080)):
        async with open_node(kernel=kernel, settings=QUICK) as node:
            await node.set_vips(web(None, ONE, TWO))
            await until_async(lambda: parts_of(node).runner.monitor.metrics()["passed_total"] > 20)
            kernel.set_healthy(FIRST, False)
            await until_async(lambda: rows(kernel) == {"198.18.0.1:80": {"10.0.0.5": 0, "10.0.0.6": 1}})


@pytest.mark.parametrize(("real_checks", "named"), [(None, {}), (False, {"check": "tcp"})])
async def test_nothing_is_sent_to_a_backend(real_checks, named):
    run_lines(["address add 10.0.0.5/32 dev lo"])
    with socket.create_server(("10.0.0.5", 8080)) as server:
        async with open_node(kernel=FakeKernel(real_checks=real_checks), settings={"health": QUICK["health"] | named}) as node:
            await node.set_vips([*web(HTTP, ONE), VIP.tcp("198.18.0.2", 80, [ONE])])
            await node.wait_ready(FIRST)
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


async def test_a_drain_by_name_follows_the_name_on_another_node_and_in_all_vips():
    def listing(address):
        by_address = VIP.tcp("198.18.0.2", 80, [ONE, TWO])
        return [*web(None, replace(ONE, address=address, name="app.test"), TWO), by_address]

    def unused():
        return {(vip, address) for vip, weights in rows(kernel).items() for address, weight in weights.items() if not weight}

    kernel, name = FakeKernel(), f"app.test:{ONE.port}"
    async with member("one", FakeKernel()) as one, member("two", kernel, one) as two:
        await one.set_vips(listing(ONE.address))
        await two.wait_ready(name)
        await two.drain(backend=name)
        await two.wait_drained(backend=name)
        assert unused() == {("198.18.0.1:80", ONE.address), ("198.18.0.2:80", ONE.address)}
        await one.set_vips(listing("10.0.0.77"))
        await until_async(lambda: "10.0.0.77" in rows(kernel)["198.18.0.1:80"])
        assert ("198.18.0.1:80", "10.0.0.77") in unused()
        await until_async(lambda: ("198.18.0.2:80", ONE.address) not in unused())
        await one.set_weight(name, 5)
        await one.undrain(backend=name)
        await until_async(lambda: rows(kernel)["198.18.0.1:80"]["10.0.0.77"] == 5)
