"""One table, kept: on a double of the kernel, with a host that writes down when it is called."""

import threading
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from pyminuteman.controller.kernel.held_back import QUIET_SECONDS
from pyminuteman.controller.kernel.ledger import Ledger, LedgerError
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.host.errors import HostSetupError
from pyminuteman.ipvs import Destination, IPVSTable, Protocol, Scope, Service, ServiceKey, Snapshot
from pyminuteman.ipvs.plan import AddDestination, AddService, Plan
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPName, VIPSettings
from pyminuteman.vips.resolution import Adjustments, Reach
from pyminuteman.vips.table.desired import DesiredState, DesiredTable
from tests.support.controller.desired_states import MANAGED, WEB, state, vip
from tests.support.waiting import PATIENCE_SECONDS, until_async


class Host:
    """Writes down what it is told, and what the kernel had then."""

    def __init__(self, kernel: FakeKernel) -> None:
        self.kernel = kernel
        self.calls: list[tuple[str, list[str], int]] = []
        self.broken = False
        self.free = threading.Event()
        self.free.set()
        self.at_once = self.most_at_once = 0

    def _note(self, when: str, addresses: Iterable[str]) -> None:
        self.at_once += 1
        self.most_at_once = max(self.at_once, self.most_at_once)
        self.calls.append((when, sorted(addresses), len(self.kernel.services)))
        assert self.free.wait(PATIENCE_SECONDS)
        self.at_once -= 1
        if self.broken:
            raise HostSetupError("firewall", "it is not to be had")

    def before_ipvs(self, addresses: Iterable[str], services: Iterable[ServiceKey]) -> None:
        del services
        self._note("before", addresses)

    def after_ipvs(self, addresses: Iterable[str], services: Iterable[ServiceKey]) -> None:
        del services
        self._note("after", addresses)

    def audit(self, addresses: Iterable[str], services: Iterable[ServiceKey]) -> bool:
        del services
        self._note("audit", addresses)
        return False


class Bench:
    """A reconciler at work."""

    def __init__(self, kernel: FakeKernel, ledger: Ledger, host: Host | None, options: dict[str, Any]) -> None:
        self.kernel, self.ledger, self.host = kernel, ledger, host
        self.told: list[tuple[str, str]] = []
        self.synced: list[DesiredState] = []
        self.reconciler = Reconciler(
            "",
            open_table=lambda scope, drain: IPVSTable(scope=scope, drain=drain, backend=kernel),
            ledger=ledger,
            options=ReconcilerOptions(**({"scope": MANAGED, "max_loss_percent": 100.0, "drain_seconds": 0} | options)),
            emit=lambda kind, text, _data: self.told.append((kind, text)),
            host=host,
            synced=self.synced.append,
        )

    def kinds(self) -> list[str]:
        return [kind for kind, _ in self.told]

    def rows(self) -> dict[str, dict[str, int]]:
        snapshot = self.kernel.read()
        return {
            service.key.address: {row.address: row.weight for row in snapshot.destinations(service.key)} for service in snapshot
        }

    async def carry_out(self, wanted: DesiredState) -> None:
        before = self.reconciler.status.syncs_total
        self.reconciler.want(wanted, since=trio.current_time())
        with trio.fail_after(PATIENCE_SECONDS):
            await self.reconciler.caught_up()  # an audit of the previous state counts as a sync too
        await until_async(lambda: self.reconciler.status.syncs_total > before)


@asynccontextmanager
async def bench(
    kernel: FakeKernel | None = None, path: Path | None = None, *, host: bool = False, boot: str = "this", **options: Any
) -> AsyncIterator[Bench]:
    kernel = kernel or FakeKernel()
    one = Bench(kernel, Ledger(path, boot=boot), Host(kernel) if host else None, options)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.reconciler.run)
        yield one
        nursery.cancel_scope.cancel()


def put(kernel: FakeKernel, *keys: ServiceKey) -> None:
    """Somebody else's services."""
    table = IPVSTable(scope=Scope.everything(), backend=kernel)
    table.converge({Service(key, "rr"): [Destination("10.9.9.9", 1)] for key in keys})


@pytest.mark.trio
async def test_no_address_is_there_without_its_service() -> None:
    async with bench(host=True, audit_seconds=3600) as one:
        assert one.host is not None
        await one.carry_out(state(vip(1)))
        await until_async(lambda: one.synced)
        assert one.host.calls == [("before", ["11.0.0.1"], 1), ("audit", ["11.0.0.1"], 1), ("after", ["11.0.0.1"], 1)]
        one.host.calls.clear()
        wanted = state(vip(1, "11.0.0.2"))
        one.reconciler.want(wanted)
        await until_async(lambda: one.rows() == {"11.0.0.2": {"10.0.0.1": 1}})
        assert one.host.calls == [("before", ["11.0.0.2"], 2), ("after", ["11.0.0.2"], 2)], (
            "the old one is there until then, and refuses"
        )
        assert one.synced[-1] is wanted
        await until_async(lambda: one.ledger.keys == {ServiceKey.tcp("11.0.0.2", 80)})


@pytest.mark.trio
async def test_a_draining_service_keeps_its_address() -> None:
    kernel = FakeKernel()
    async with bench(kernel, host=True, audit_seconds=3600) as one:
        assert one.host is not None
        await one.carry_out(state(vip(1, drain_seconds=600)))
        kernel.connect(WEB, Destination("10.0.0.1", 80), 1)
        await one.carry_out(state(vip(1, "11.0.0.2")))
        await until_async(lambda: one.host is not None and one.host.calls[-1:] == [("after", ["11.0.0.1", "11.0.0.2"], 2)])
        assert one.rows()["11.0.0.1"] == {"10.0.0.1": 0}
        kernel.connect(WEB, Destination("10.0.0.1", 80), 0)
        await until_async(lambda: set(one.rows()) == {"11.0.0.2"})
        assert one.host.calls[-2:] == [("before", ["11.0.0.2"], 2), ("after", ["11.0.0.2"], 2)]
        await until_async(lambda: WEB not in one.ledger)


@pytest.mark.trio
async def test_ipvs_does_not_wait_for_a_host_that_is_held_up() -> None:
    async with bench(host=True, audit_seconds=3600) as one:
        assert one.host is not None
        one.host.free.clear()
        try:
            for wanted in (state(vip(3)), state(vip(3), vip(1, "11.0.0.2")), state(vip(2), vip(1, "11.0.0.3"))):
                await one.carry_out(wanted)
            assert one.rows() == {"11.0.0.1": {"10.0.0.1": 1, "10.0.0.2": 1}, "11.0.0.2": {}, "11.0.0.3": {"10.0.0.1": 1}}
            await until_async(lambda: one.host is not None and one.host.calls)
            assert (len(one.host.calls), one.synced) == (1, [])
            with trio.fail_after(PATIENCE_SECONDS):
                await one.reconciler.settled.wait()
        finally:
            one.host.free.set()
        await until_async(lambda: set(one.rows()) == {"11.0.0.1", "11.0.0.3"})
        assert one.host.calls[-1][:2] == ("after", ["11.0.0.1", "11.0.0.3"])
        assert one.host.most_at_once == 1


@pytest.mark.trio
async def test_a_host_that_cannot_be_set_up_is_reported_and_tried_again() -> None:
    async with bench(host=True, audit_seconds=3600) as one:
        assert one.host is not None
        one.host.broken = True
        await one.carry_out(state(vip(2)))
        assert one.rows() == {"11.0.0.1": {"10.0.0.1": 1, "10.0.0.2": 1}}
        await until_async(lambda: one.host is not None and len(one.host.calls) > 6)
        assert one.kinds().count("host") == 1
        one.host.broken = False
        one.host.calls.clear()
        await until_async(lambda: one.host is not None and one.host.calls)
        await until_async(one.reconciler.settled.is_set)


@pytest.mark.trio
async def test_a_restart_with_nothing_changed_writes_nothing(tmp_path: Path) -> None:
    kernel, path = FakeKernel(), tmp_path / "ledger.json"
    async with bench(kernel, path) as one:
        await one.carry_out(state(vip(2)))
    before = {key: (row.record, dict(row.destinations)) for key, row in kernel.services.items()}
    text = path.read_text()
    async with bench(kernel, path) as again:
        await again.carry_out(state(vip(2)))
        assert "sync" not in again.kinds()
    assert {key: (row.record, dict(row.destinations)) for key, row in kernel.services.items()} == before
    assert path.read_text() == text


@pytest.mark.trio
async def test_a_foreign_service_is_left_alone_and_reported_once() -> None:
    kernel = FakeKernel()
    outside, unwanted = ServiceKey.tcp("12.0.0.1", 80), ServiceKey.tcp("11.0.0.9", 80)
    put(kernel, WEB, outside, unwanted)
    async with bench(kernel, max_loss_percent=0.0) as one:
        await one.carry_out(state(vip(1), vip(1, "11.0.0.2"), vip(1, "12.0.0.2")))
        await one.carry_out(state(vip(1), vip(2, "11.0.0.2")))
        assert one.rows()["11.0.0.1"] == one.rows()["12.0.0.1"] == one.rows()["11.0.0.9"] == {"10.9.9.9": 1}
        assert "12.0.0.2" not in one.rows()
        assert one.reconciler.status.foreign == (WEB,)
        assert one.kinds().count("foreign") == 1


def slip_in(kernel: FakeKernel, *keys: ServiceKey) -> None:
    """Somebody else makes these, beside what is there."""
    row = Destination("10.9.9.9", 1)
    plan = Plan.of(step for key in keys for step in (AddService(Service(key, "rr")), AddDestination(Service(key, "rr"), row)))
    IPVSTable(scope=Scope.everything(), backend=kernel).apply(plan)


@pytest.mark.trio
async def test_a_service_created_since_the_last_reading_is_not_taken_over(tmp_path: Path) -> None:
    kernel, ledger = FakeKernel(), tmp_path / "ledger.json"
    async with bench(kernel, ledger, host=True, audit_seconds=3600) as one:
        await one.carry_out(state(vip(1, "11.0.0.2")))
        slip_in(kernel, WEB)
        await one.carry_out(state(vip(2), vip(1, "11.0.0.2"), vip(1, "11.0.0.3")))
        assert one.rows() == {"11.0.0.1": {"10.9.9.9": 1}, "11.0.0.2": {"10.0.0.1": 1}, "11.0.0.3": {"10.0.0.1": 1}}
        assert one.reconciler.status.foreign == (WEB,)
        assert one.reconciler.status.error == ""
        assert one.kinds().count("foreign") == 1
        await until_async(lambda: one.host is not None and one.host.calls[-1:] == [("after", ["11.0.0.2", "11.0.0.3"], 3)])
        assert WEB not in Ledger(ledger, boot="this")
        await one.carry_out(state(vip(1, "11.0.0.2")))
        await until_async(lambda: "11.0.0.3" not in one.rows())
        assert set(one.rows()) == {"11.0.0.1", "11.0.0.2"}, "nor is it removed when it is no longer desired"


@pytest.mark.trio
async def test_a_service_created_between_reading_and_adding_is_not_taken_over() -> None:
    class Busy(FakeKernel):
        fast = False

        def read(self, previous: Snapshot | None = None, *, kernel_order: bool = False) -> Snapshot:
            snapshot = super().read(previous, kernel_order=kernel_order)
            if self.fast:
                self.fast = False
                slip_in(self, WEB)
            return snapshot

    kernel = Busy()
    async with bench(kernel) as one:
        kernel.fast = True
        await one.carry_out(state(vip(2), vip(1, "11.0.0.2")))
        assert one.rows() == {"11.0.0.1": {"10.9.9.9": 1}, "11.0.0.2": {"10.0.0.1": 1}}
        assert one.reconciler.status.foreign == (WEB,)
        IPVSTable(scope=Scope.services([WEB]), backend=kernel).flush()
        one.reconciler.wake(audit=True)  # it is free now
        await until_async(lambda: one.reconciler.status.foreign == ())
        assert one.rows()["11.0.0.1"] == {"10.0.0.1": 1, "10.0.0.2": 1}


@pytest.mark.trio
async def test_one_service_that_the_kernel_refuses_keeps_no_other_out() -> None:
    kernel = FakeKernel()
    async with bench(kernel, host=True) as one:
        bad = VIP(VIPKey.tcp("11.0.0.1", 80), (Backend("10.0.0.1", 80),), VIPSettings("nosuch"))
        wanted = state(bad, vip(1, "11.0.0.2"))
        one.reconciler.want(wanted)
        await until_async(lambda: one.reconciler.status.error)
        assert one.rows() == {"11.0.0.2": {"10.0.0.1": 1}}
        await until_async(lambda: one.host is not None and one.host.calls[-1:] == [("after", ["11.0.0.2"], 1)])
        await until_async(lambda: one.synced)
        assert one.synced[0] is wanted
        assert one.ledger.keys == {ServiceKey.tcp("11.0.0.2", 80)}
        assert (one.kinds().count("sync"), one.kinds().count("sync_failed")) == (1, 1)
        slip_in(kernel, WEB)  # of what was not made nothing is ours
        await until_async(lambda: one.reconciler.status.foreign == (WEB,))
        assert one.rows()["11.0.0.1"] == {"10.9.9.9": 1}


def unsure(wanted: DesiredState, *keys: ServiceKey | None) -> DesiredState:
    """The same, and these may be wanted besides."""
    return replace(wanted, unknown=frozenset(keys))


@pytest.mark.trio
@pytest.mark.parametrize("unknown", [WEB, None])
async def test_an_unsettled_service_stays_unchanged(tmp_path: Path, unknown: ServiceKey | None) -> None:
    kernel, path = FakeKernel(), tmp_path / "ledger.json"
    other = vip(1, "11.0.0.2")
    async with bench(kernel, path) as one:
        await one.carry_out(state(vip(4, drain_seconds=9.0), other))
    async with bench(kernel, path, host=True, audit_seconds=0.05, max_loss_percent=0.0) as again:  # as after a restart
        await again.carry_out(unsure(state(other), unknown))
        await again.carry_out(unsure(state(vip(2, "11.0.0.2")), unknown))
        assert again.rows()["11.0.0.1"] == {f"10.0.0.{number}": 1 for number in range(1, 5)}
        assert again.host is not None
        await again.reconciler.wait_in_effect()
        assert all("11.0.0.1" in addresses for _, addresses, _ in again.host.calls)
        assert (again.reconciler.status.draining, again.reconciler.status.held) == (0, None)
        again.reconciler.want(state(vip(2, "11.0.0.2")))  # now it is known that nobody wants it
        await until_async(lambda: again.reconciler.status.held)
    async with bench(kernel, path) as again:
        await again.carry_out(unsure(state(vip(1), other), unknown))  # somebody else wants it, and that counts
        assert again.rows()["11.0.0.1"] == {"10.0.0.1": 1}
        await again.carry_out(state(other))
        assert set(again.rows()) == {"11.0.0.2"}


@pytest.mark.trio
async def test_a_withdrawn_service_goes_despite_unreadable_sources() -> None:
    async with bench(host=True) as one:
        await one.carry_out(unsure(state(vip(1), vip(1, "11.0.0.2")), None))
        await until_async(lambda: one.synced)
        one.reconciler.want(unsure(state(vip(1)), None))
        await until_async(lambda: set(one.rows()) == {"11.0.0.1"})


@pytest.mark.trio
async def test_removal_on_exit_includes_unsettled_services() -> None:
    kernel = FakeKernel()
    async with bench(kernel, on_exit="flush") as one:
        await one.carry_out(state(vip(1)))
        await one.carry_out(unsure(state(), WEB))
        assert set(one.rows()) == {"11.0.0.1"}
    assert not kernel.services


@pytest.mark.trio
async def test_adoption_takes_over_what_is_desired_or_all_that_is_managed() -> None:
    for adopt, left in (("desired", {"11.0.0.1", "11.0.0.9", "12.0.0.1"}), ("everything", {"11.0.0.1", "12.0.0.1"})):
        kernel = FakeKernel()
        put(kernel, WEB, ServiceKey.tcp("11.0.0.9", 80), ServiceKey.tcp("12.0.0.1", 80))
        async with bench(kernel, adopt=adopt) as one:
            await one.carry_out(state(vip(1)))
            assert set(one.rows()) == left
            assert one.rows()["11.0.0.1"] == {"10.0.0.1": 1}


@pytest.mark.trio
async def test_a_great_loss_is_held_back_and_all_else_is_done() -> None:
    async with bench(max_loss_percent=50.0, host=True) as one:
        assert one.host is not None
        await one.carry_out(state(vip(2), vip(2, "11.0.0.2"), vip(2, "11.0.0.3")))
        assert not one.reconciler.confirm("")
        await one.carry_out(state(vip(1, "11.0.0.4")))
        both = {"10.0.0.1": 1, "10.0.0.2": 1}
        assert one.rows() == {"11.0.0.1": both, "11.0.0.2": both, "11.0.0.3": both, "11.0.0.4": {"10.0.0.1": 1}}
        assert one.reconciler.status.held is not None
        assert (one.reconciler.status.services, one.reconciler.status.destinations) == (4, 7)
        await one.carry_out(state(vip(3), vip(2, "11.0.0.2"), vip(1, "11.0.0.4")))  # two are back: the third stays all the same
        assert one.rows()["11.0.0.1"] == {"10.0.0.1": 1, "10.0.0.2": 1, "10.0.0.3": 1}
        assert one.rows()["11.0.0.3"] == both
        assert one.kinds().count("held_back") == 2
        assert all("11.0.0.3" in addresses for _, addresses, _ in one.host.calls)
        await one.carry_out(state(vip(3), vip(2, "11.0.0.2"), vip(2, "11.0.0.3"), vip(1, "11.0.0.4")))
        assert one.reconciler.status.held is None


@pytest.mark.trio
async def test_only_the_held_back_change_can_be_confirmed() -> None:
    async with bench(max_loss_percent=50.0) as one:
        await one.carry_out(state(vip(10)))
        await one.carry_out(state(vip(2)))
        held = one.reconciler.status.held
        assert held is not None
        await one.carry_out(state(vip(3)))
        assert not one.reconciler.confirm(held.identity)  # it is something else by now
        assert len(one.rows()["11.0.0.1"]) == 10
        held = one.reconciler.status.held
        assert held is not None
        await one.carry_out(state(vip(3), vip(5, "11.0.0.2")))  # what comes besides does not matter
        assert one.reconciler.confirm(held.identity)
        await until_async(lambda: one.reconciler.status.held is None)
        assert len(one.rows()["11.0.0.1"]) == 3


@pytest.mark.trio
async def test_a_confirmation_does_not_cover_another_loss() -> None:
    async with bench(max_loss_percent=50.0) as one:
        await one.carry_out(state(vip(4)))
        await one.carry_out(state(vip(1)))
        held = one.reconciler.status.held
        assert held is not None
        assert one.reconciler.confirm(held.identity)
        await one.carry_out(state())  # before there was another look
        assert len(one.rows()["11.0.0.1"]) == 4
        assert one.reconciler.status.held is not None
        assert one.reconciler.status.held.lost == 4


@pytest.mark.trio
async def test_a_rest_that_is_held_back_goes_when_the_source_is_quiet(mock_clock: MockClock) -> None:
    async with bench(max_loss_percent=50.0, audit_seconds=3600) as one:
        for wanted in (state(vip(10)), state(), state(vip(6))):
            one.reconciler.want(wanted)
            await one.reconciler.caught_up()
        assert len(one.rows()["11.0.0.1"]) == 10
        mock_clock.jump(QUIET_SECONDS)
        mock_clock.rate = 1
        await until_async(lambda: len(one.rows()["11.0.0.1"]) == 6)


@pytest.mark.trio
async def test_operator_overrides_are_never_held_back() -> None:
    table = DesiredTable()
    table.replace([Claim(vip(4), "file")])
    async with bench(max_loss_percent=0.0) as one:
        await one.carry_out(table.refresh(lambda _agent: Reach.UP))
        table.adjust(Adjustments(drained=frozenset((None, BackendKey(f"10.0.0.{number}", 80)) for number in range(1, 5))))
        await one.carry_out(table.refresh(lambda _agent: Reach.UP))
        assert set(one.rows()["11.0.0.1"].values()) == {0}
        assert one.reconciler.status.held is None


@pytest.mark.trio
async def test_a_name_stays_while_its_service_does() -> None:
    key = VIPKey(Protocol.TCP, VIPName("web", "marathon"), 80)
    named = VIP(key, vip(3).backends)
    table = DesiredTable()

    def wanted(*vips: VIP) -> DesiredState:
        table.replace([Claim(vip, "file") for vip in vips])
        return table.refresh(lambda _agent: Reach.UP)

    async with bench(scope=Scope.everything(), max_loss_percent=50.0) as one:
        before = wanted(named)
        (name,) = before.names
        await one.carry_out(before)
        await one.carry_out(wanted(vip(1)))
        assert one.synced[-1].names == before.names
        held = one.reconciler.status.held
        assert held is not None
        assert one.reconciler.confirm(held.identity)
        await until_async(lambda: name not in one.synced[-1].names)


@pytest.mark.trio
async def test_an_audit_repairs_outside_changes() -> None:
    kernel = FakeKernel()
    async with bench(kernel, audit_seconds=0.05) as one:
        await one.carry_out(state(vip(2)))
        put(kernel)
        await until_async(lambda: len(one.rows().get("11.0.0.1", {})) == 2)
        for repairs in range(2, 6):
            await until_async(lambda repairs=repairs: one.kinds().count("sync") >= repairs)  # the last repair has ended
            put(kernel)
        await until_async(lambda: any("keeps changing" in text for _, text in one.told))


@pytest.mark.trio
async def test_a_service_that_somebody_removed_is_back_before_the_next_audit() -> None:
    kernel = FakeKernel()
    async with bench(kernel, audit_seconds=3600.0) as one:
        await one.carry_out(state(vip(2)))
        before = one.reconciler.served
        assert before == {WEB}
        put(kernel)
        one.reconciler.compare(kernel.rates().keys(), frozenset())  # asked before we had made ours
        await trio.sleep(0.1)
        assert not kernel.services
        one.reconciler.compare(kernel.rates().keys(), before)
        await until_async(lambda: len(one.rows().get("11.0.0.1", {})) == 2)


@pytest.mark.trio
async def test_audits_slow_down_during_repeated_interference_and_then_recover() -> None:
    kernel = FakeKernel()
    async with bench(kernel, audit_seconds=60.0) as one:

        async def audit() -> None:
            before = one.reconciler.status.syncs_total
            one.reconciler.wake(audit=True)
            await until_async(lambda: one.reconciler.status.syncs_total > before)

        await one.carry_out(state(vip(2)))
        for _ in range(5):
            put(kernel)
            await audit()
            assert len(one.rows()["11.0.0.1"]) == 2
        assert any("every 120 s while that lasts" in text for _, text in one.told)
        audit_at = one.reconciler._audit_at
        one.reconciler.compare(set(), one.reconciler.served)  # which is no reason to fight faster
        assert one.reconciler._audit_at == audit_at
        assert one.reconciler._audit_seconds == 120
        await audit()
        assert one.reconciler._audit_seconds == 60


@pytest.mark.trio
async def test_only_the_newest_desired_state_is_applied() -> None:
    async with bench() as one:
        states = [state(vip(number)) for number in range(1, 30)]
        for wanted in states * 10:
            one.reconciler.want(wanted)
        await until_async(lambda: len(one.rows().get("11.0.0.1", {})) == 29)
        assert one.reconciler.status.syncs_total <= 3


@pytest.mark.trio
async def test_a_failure_is_reported_counted_and_tried_again() -> None:
    kernel = FakeKernel()
    async with bench(kernel) as one:
        bad = VIP(VIPKey.tcp("11.0.0.1", 80), (Backend("10.0.0.1", 80),), VIPSettings("nosuch"))
        one.reconciler.want(state(bad))
        await until_async(lambda: one.reconciler.status.error)
        assert one.kinds().count("sync_failed") == 1
        assert sum(one.reconciler.status.errors.values()) >= 1
        await one.carry_out(state(vip(1)))
        assert one.reconciler.status.error == ""


@pytest.mark.trio
async def test_on_exit_keeps_or_removes_our_services() -> None:
    for on_exit, left in (("keep", {"11.0.0.1", "12.0.0.1"}), ("flush", {"12.0.0.1"}), ("drain", {"12.0.0.1"})):
        kernel = FakeKernel()
        put(kernel, ServiceKey.tcp("12.0.0.1", 80))
        async with bench(kernel, on_exit=on_exit) as one:
            await one.carry_out(state(vip(1)))
        assert set(one.rows()) == left


@pytest.mark.trio
async def test_at_the_end_a_ledger_that_cannot_be_written_is_reported_and_raises_nothing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path, kernel = tmp_path / "ledger.json", FakeKernel()
    async with bench(kernel, path, on_exit="flush") as one:
        await one.carry_out(state(vip(1)))
        path.unlink()
        path.mkdir()
    assert not one.rows()
    assert "cannot be written" in caplog.text


DAMAGED = [
    b"",
    b"{",
    b"[]",
    b"\xff\x00",
    b'{"version": 2}',
    b'{"version": 1}',
    b'{"version": 1, "boot": "one"}',
    b'{"version": 1, "boot": "one", "services": 7}',
    b'{"version": 1, "boot": "one", "services": ["zz"]}',
    b'{"version": 1, "boot": "one", "services": ["0002"]}',
    b'{"version": 1, "boot": "one", "services": [null]}',
]


def test_a_ledger_of_another_boot_is_ignored(tmp_path: Path) -> None:
    path = tmp_path / "ledger.json"
    ledger = Ledger(path, boot="one")
    ledger.add([WEB])
    assert WEB in Ledger(path, boot="one")
    assert WEB not in Ledger(path, boot="two")
    path.write_text('{"version": 1, "boot": "one", "services": ["0002"]}')
    assert Ledger(path, boot="two").problem == ""
    path.unlink()
    path.mkdir()
    assert "cannot be read" in Ledger(path, boot="one").problem
    with pytest.raises(LedgerError):
        ledger.strike([WEB])
    assert WEB not in ledger  # whatever the disk says
    path.rmdir()
    ledger.strike([])
    assert ledger.keys == frozenset()
    assert Ledger(path, boot="one").keys == frozenset()


@pytest.mark.parametrize("content", DAMAGED)
def test_a_damaged_ledger_is_set_aside(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "ledger.json"
    path.write_bytes(content)
    ledger = Ledger(path, boot="one")
    assert "is damaged" in ledger.problem
    assert ledger.keys == frozenset()
    assert [path.name for path in tmp_path.iterdir()] == ["ledger.json.damaged"]
    assert (tmp_path / "ledger.json.damaged").read_bytes() == content
    ledger.add([WEB])
    again = Ledger(path, boot="one")
    assert (again.problem, again.keys) == ("", {WEB})


@pytest.mark.trio
async def test_after_ledger_damage_exactly_matching_services_are_ours(tmp_path: Path) -> None:
    kernel, path = FakeKernel(), tmp_path / "ledger.json"
    async with bench(kernel, path) as one:
        await one.carry_out(state(vip(2), vip(2, "11.0.0.2")))
    path.write_text("")
    before = kernel.operations
    async with bench(kernel, path) as again:
        await again.carry_out(state(vip(2), vip(3, "11.0.0.2")))
        assert again.ledger.keys == {WEB}
        assert again.reconciler.status.foreign == (ServiceKey.tcp("11.0.0.2", 80),)
        assert "is damaged" in again.reconciler.status.error
        assert kernel.operations == before
        await again.carry_out(state(vip(1), vip(2, "11.0.0.2")))
        assert again.rows() == {"11.0.0.1": {"10.0.0.1": 1}, "11.0.0.2": {"10.0.0.1": 1, "10.0.0.2": 1}}
        assert (again.reconciler.status.foreign, again.reconciler.status.error) == ((), "")
    async with bench(kernel, path) as later:  # which has a good ledger
        await later.carry_out(state())
        assert not later.rows()
        put(kernel, WEB)
        await later.carry_out(state(VIP(VIPKey.tcp("11.0.0.1", 80), (Backend("10.9.9.9", 1),), VIPSettings("rr"))))
        assert later.reconciler.status.foreign == (WEB,), "an equal one that somebody else made stays theirs"


@pytest.mark.trio
async def test_when_the_ledger_cannot_be_written_nothing_is_added_and_the_rest_is_looked_after(tmp_path: Path) -> None:
    kernel, path = FakeKernel(), tmp_path / "there" / "ledger.json"
    path.parent.mkdir()
    async with bench(kernel, path) as one:
        await one.carry_out(state(vip(1)))
        path.unlink()
        path.parent.rmdir()
        one.reconciler.want(state(vip(2), vip(1, "11.0.0.2")))
        await until_async(lambda: "cannot be written" in one.reconciler.status.error)
        assert one.rows() == {"11.0.0.1": {"10.0.0.1": 1, "10.0.0.2": 1}}
        path.parent.mkdir()
        await until_async(lambda: set(one.rows()) == {"11.0.0.1", "11.0.0.2"})
    with pytest.raises(LedgerError, match="cannot be written"):
        Ledger(tmp_path / "nowhere" / "ledger.json", boot="x").add([WEB])


@pytest.mark.trio
async def test_statistics_cover_our_services_and_are_at_most_a_second_old() -> None:
    kernel = FakeKernel()
    put(kernel, ServiceKey.tcp("12.0.0.1", 80))
    async with bench(kernel) as one:
        await one.carry_out(state(vip(1)))
        assert set(await one.reconciler.statistics()) == {WEB}
        first = await one.reconciler.statistics()
        assert await one.reconciler.statistics() == first


@pytest.mark.trio
async def test_a_reconciler_that_ends_waits_for_a_reading_and_can_be_read_again() -> None:
    reading, go_on = threading.Event(), threading.Event()

    class Slow(FakeKernel):
        def statistics(self, *arguments: Any) -> Any:
            reading.set()
            assert go_on.wait(PATIENCE_SECONDS)
            return super().statistics(*arguments)  # raises if it was closed meanwhile

    reconciler = Reconciler(
        "",
        open_table=lambda scope, drain: IPVSTable(scope=scope, drain=drain, backend=Slow()),
        ledger=Ledger(None),
        options=ReconcilerOptions(scope=MANAGED),
        emit=lambda *_: None,
    )
    async with trio.open_nursery() as readers, trio.open_nursery() as nursery:
        nursery.start_soon(reconciler.run)
        reconciler.want(state(vip(1)))
        await reconciler.settled.wait()
        readers.start_soon(reconciler.statistics)
        await until_async(reading.is_set)
        threading.Timer(0.2, go_on.set).start()
        nursery.cancel_scope.cancel()
    assert await reconciler.statistics(fresh=True) == {}
