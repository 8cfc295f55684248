"""The task that keeps the routes of host.export, with doubles of the control loop and the host."""

from contextlib import AbstractAsyncContextManager
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from pyminuteman.controller import exports as rules
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.exports import Answer, ExportState, Question
from pyminuteman.host.errors import HostSetupError
from pyminuteman.ipvs import Destination, ForwardingMethod, ServiceKey, Snapshot
from pyminuteman.node.startup.optional_parts import holding
from pyminuteman.node.tasks import export_firewall
from pyminuteman.node.tasks import exports as task
from pyminuteman.node.tasks.export_checks import Checked
from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from pyminuteman.vips.resolution import Adjustments, Conditions, Reach, resolve
from tests.support.virtual_time import on_virtual_clock

ADDRESS = "192.0.2.100"
BACKEND = Backend("10.0.0.5", 8080)
WEB = VIP(VIPKey.tcp(ADDRESS, 80), (BACKEND,))


class Rig:
    """Stands in for the runner, its reconciler, the backends and the kernel's routes."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.ready, self._round, self.events = trio.Event(), trio.Event(), EventLog()
        self.reconcilers, self.store = {"": self}, SimpleNamespace(me="me")
        self.controller = SimpleNamespace(overrides=SimpleNamespace(node_drains=set()), steering=None)
        self.status, self.state = SimpleNamespace(last_sync_at=None), SimpleNamespace(resolutions={})
        self.routes: frozenset[str] = frozenset()
        self.writes: list[frozenset[str]] = []
        self.answer, self.asked, self.of_host = Answer.ACCEPTS, 0, rules.EXPORTED
        self.asking_seconds, self.needs_forwarding = 0.0, None
        self.is_isolated = self.drains = self.lets_go = self.refuses = False
        patch.setattr(task, "write_exported", self._write)
        patch.setattr(task, "read_exported", lambda: self.routes)
        self.routine_questions = self.readings = self.ruleset = 0
        self.blocked: dict[ServiceKey, str] = {}
        self.by_result: Answer | None = None
        patch.setattr(task, "ask_backend", self._ask)
        patch.setattr(task, "ask_by_tcp", self._ask_routinely)
        patch.setattr(task, "look_up", lambda *_: Checked(by_result=self.by_result))
        patch.setattr(export_firewall, "RulesetWatch", lambda _: SimpleNamespace(fingerprint=lambda: self.ruleset, close=list))
        patch.setattr(export_firewall, "closed_services", self._read_firewall)
        patch.setattr(task, "_verdict_of_host", self._of_host)

    def running(self) -> AbstractAsyncContextManager[None]:
        runner: Any = self
        self.exports = task.Exports(runner, [ADDRESS], self.routes, lambda: self.drains, lambda: self.is_isolated)
        return holding(self.exports, lambda: self.lets_go)

    async def wait_synced(self) -> None:
        await self._round.wait()

    wait_refreshed = wait_synced

    async def sync(self, vip: VIP = WEB, *, fails: bool = False) -> None:
        adjustments = Adjustments(unhealthy=frozenset([(None, BACKEND.key)] if fails else []))
        resolution = resolve(vip, AddressBook(), Conditions(lambda _: Reach.UP, adjustments=adjustments))
        rows: dict[Any, tuple[Destination, ...]] = dict(resolution.services)
        self.table, self.served = Snapshot.of(rows), frozenset(resolution.own_keys)
        self.state.resolutions, self.status.last_sync_at = {WEB.key: resolution}, 1.0
        self.ready.set()
        self._round.set()
        self._round = trio.Event()
        await trio.sleep(0.2)

    @property
    def shown(self) -> ExportState:
        return self.exports.status()[ADDRESS].state

    def _write(self, addresses: frozenset[str]) -> None:
        if self.refuses:
            raise HostSetupError("exported routes", "not permitted")
        self.routes = addresses
        self.writes.append(addresses)

    def publish(self) -> None:
        self.published = self.routes

    def _read_firewall(self, _ways: object) -> dict[ServiceKey, str]:
        self.readings += 1
        return dict(self.blocked)

    async def _ask(self, _question: Question, _check: object) -> Answer:
        self.asked += 1
        return await self._answer()

    async def _ask_routinely(self, _question: Question) -> Answer:
        self.routine_questions += 1
        return await self._answer()

    async def _answer(self) -> Answer:
        answer = self.answer
        await trio.sleep(self.asking_seconds)
        return answer

    def _of_host(self, _address: str, *, forwards: bool) -> rules.ExportVerdict:
        self.needs_forwarding = forwards
        return self.of_host


@pytest.fixture
def rig(monkeypatch: pytest.MonkeyPatch) -> Rig:
    return Rig(monkeypatch)


@on_virtual_clock
async def test_a_booted_host_exports_once_it_can_serve_and_is_then_quiet(rig: Rig) -> None:
    rig.of_host = rules.NOT_LOCAL
    async with rig.running():
        await trio.sleep(30)
        assert (rig.shown, rig.routes, list(rig.exports.problems())) == (ExportState.STARTING, set(), [])
        await rig.sync()
        assert (rig.shown, rig.routes) == (ExportState.NOT_LOCAL, set())
        assert "does not have that address" in dict(rig.exports.problems())["host"]
        rig.of_host = rules.EXPORTED
        await trio.sleep(1)
        assert rig.routes == {ADDRESS}
        rig.asked, rig.writes = 0, []
        for _ in range(300):
            await rig.sync()
        assert rig.asked == 0
        assert rig.routine_questions <= len(rig.writes) <= 21, "only audits"
        assert rig.readings == 1


@on_virtual_clock
async def test_a_restart_keeps_the_route_even_if_the_first_sync_fails(rig: Rig) -> None:
    rig.routes = frozenset([ADDRESS])
    async with rig.running():
        rig.ready.set()
        await trio.sleep(30)
        await rig.sync()
    assert set(rig.writes) == {frozenset([ADDRESS])}


@on_virtual_clock
async def test_failing_backends_keep_the_route_while_they_accept(rig: Rig) -> None:
    async with rig.running():
        await rig.sync()
        await rig.sync(fails=True)
        await trio.sleep(30)
        assert all(rig.writes)
        rig.answer = Answer.ONLY_HOST
        await trio.sleep(2.1)
        assert (rig.shown, rig.routes) == (ExportState.NO_ANSWER, set())
        rig.answer = Answer.ACCEPTS
        await trio.sleep(1)
        assert rig.routes == {ADDRESS}


@pytest.mark.parametrize("drains", [True, False])
@on_virtual_clock
async def test_a_drain_withdraws_at_once_if_that_was_chosen(rig: Rig, *, drains: bool) -> None:
    rig.drains = drains
    async with rig.running():
        await rig.sync()
        assert rig.published == {ADDRESS}
        assert rig.exports.entries() == {f"draining/export/{ADDRESS}": b"drainable" if drains else b""}
        rig.controller.overrides.node_drains.add("me")
        assert rig.exports.holds_up_drain() == drains
        await rig.sync()
        assert bool(rig.routes) != drains
        assert not rig.exports.holds_up_drain()
        assert list(rig.exports.problems()) == []


@on_virtual_clock
async def test_a_node_that_leaves_withdraws_and_serves_for_another_second(rig: Rig) -> None:
    rig.lets_go = True
    async with rig.running():
        await rig.sync()
        ended_at = trio.current_time()
    assert rig.routes == set()
    assert trio.current_time() - ended_at == pytest.approx(1)


@on_virtual_clock
async def test_a_refused_route_is_a_problem_and_is_tried_again(rig: Rig) -> None:
    rig.refuses = True
    async with rig.running():
        await rig.sync()
        assert (rig.shown, list(rig.exports.problems())) == (ExportState.ERROR, [("host", "host.export: not permitted")])
        rig.refuses = False
        await trio.sleep(11)
        assert (rig.shown, list(rig.exports.problems())) == (ExportState.EXPORTED, [])


@on_virtual_clock
async def test_the_silence_of_a_backend_that_has_been_replaced_withdraws_nothing(rig: Rig) -> None:
    async with rig.running():
        await rig.sync()
        rig.answer, rig.asking_seconds = Answer.SILENT, 1.5
        await rig.sync(fails=True)
        rig.answer, rig.asking_seconds = Answer.ACCEPTS, 0.0
        await rig.sync(VIP(WEB.key, (Backend("10.0.0.6", 8080),)))
        await trio.sleep(5)
        assert rig.asked == 3
        assert all(rig.writes)


@pytest.mark.parametrize("forward", [ForwardingMethod.MASQUERADE, ForwardingMethod.ROUTE])
@on_virtual_clock
async def test_only_a_masqueraded_vip_needs_forwarding(rig: Rig, forward: ForwardingMethod) -> None:
    async with rig.running():
        await rig.sync(VIP(WEB.key, (Backend("10.0.0.5", 80),), VIPSettings(forward=forward)))
        assert rig.needs_forwarding is (forward is ForwardingMethod.MASQUERADE)


@pytest.mark.parametrize(("seconds", "stays"), [(7, True), (13, False)])
@on_virtual_clock
async def test_a_lost_way_is_found_although_no_check_fails(rig: Rig, seconds: float, *, stays: bool) -> None:
    async with rig.running():
        await rig.sync()
        await trio.sleep(4)
        rig.answer, rig.asking_seconds = Answer.SILENT, 1.5
        await trio.sleep(seconds)
        rig.answer = Answer.ACCEPTS
        await trio.sleep(5)
        assert (all(rig.writes), rig.routes) == (stays, {ADDRESS})


@on_virtual_clock
async def test_a_link_that_comes_and_goes_ends_no_isolation(rig):
    async with rig.running():
        await rig.sync()
        seen = []
        for is_isolated in True, False, True, False, False, False, False:
            rig.is_isolated = is_isolated
            await trio.sleep(4)
            seen.append(rig.exports._inputs.is_isolated)
        assert (seen[:5], seen[-1]) == ([True] * 5, False)


@on_virtual_clock
async def test_a_result_that_never_comes_holds_the_route_up_only_for_a_while(rig: Rig) -> None:
    rig.by_result = Answer.UNCHECKED
    async with rig.running():
        await rig.sync()
        await trio.sleep(8)
        assert rig.shown is ExportState.STARTING
        await trio.sleep(4)
        assert rig.routes == {ADDRESS}


@pytest.mark.parametrize(("seconds", "stays"), [(8, True), (20, False)])
@on_virtual_clock
async def test_only_a_drop_that_lasts_takes_the_route(rig: Rig, seconds: float, *, stays: bool) -> None:
    async with rig.running():
        await rig.sync()
        await trio.sleep(4)
        rig.ruleset, rig.blocked = 1, {ServiceKey.tcp(ADDRESS, 80): "the firewall drops it"}
        await trio.sleep(seconds)
        assert rig.shown is (ExportState.EXPORTED if stays else ExportState.FIREWALL)
        rig.ruleset, rig.blocked = 2, {}
        await trio.sleep(1.5)
        assert (all(rig.writes), rig.routes) == (stays, {ADDRESS})
