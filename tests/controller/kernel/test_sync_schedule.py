"""When a reconciler writes to the kernel: retries, audits, drains, held-back losses and the exit."""

from dataclasses import replace
from errno import EINVAL
from itertools import pairwise

import pytest
import trio

from pyminuteman.controller.kernel.held_back import QUIET_SECONDS
from pyminuteman.controller.kernel.resets import Resets
from pyminuteman.host.connections.knocks import Knocks
from pyminuteman.ipvs import Destination, ServiceKey
from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.records import Command
from pyminuteman.ipvs.searching.tracked import Tracked
from pyminuteman.ipvs.statistics import Connections
from tests.controller.kernel_rig import API, WEB, Kernel, reconciling, vip
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import until_async

SECOND = Destination("10.0.0.2", 80)


def delete(kernel: Kernel, key: ServiceKey, row: Destination) -> None:
    """Remove a destination as another program would."""
    assert kernel.carry_out(Command.REMOVE_DESTINATION, kernel.services[key.packed].record, row.packed) == 0


def gaps(times: list[float]) -> list[float]:
    return [later - earlier for earlier, later in pairwise(times)]


@on_virtual_clock
async def test_a_failing_sync_is_retried_ever_more_slowly_and_a_success_resets_the_delay() -> None:
    async with reconciling() as rig:
        for hosts in ((1,), (1, 2)):
            rig.kernel.denied = True
            rig.synced_at.clear()
            await rig.apply(vip(WEB, *hosts))
            await until_async(lambda: len(rig.synced_at) == 6)
            assert all(2**number / 4 <= gap <= 2**number / 2 for number, gap in enumerate(gaps(rig.synced_at)))
            assert rig.reconciler.status.error
            assert rig.reconciler.status.changes_pending
            rig.kernel.denied = False
            await until_async(lambda: not rig.reconciler.status.error)
            assert rig.kernel.weights() == dict.fromkeys(hosts, 1)


@on_virtual_clock
async def test_the_retry_of_a_failed_sync_reads_the_kernel_again() -> None:
    async with reconciling(audit_seconds=3600) as rig:
        await rig.apply(vip(WEB, 1), vip(API, 1, 2))
        rig.kernel.fail(0, EINVAL)
        await rig.apply(vip(WEB, 1, 2), vip(API, 1, 2))
        delete(rig.kernel, API, SECOND)
        assert rig.kernel.weights() == {1: 1}
        await until_async(lambda: rig.kernel.weights() == rig.kernel.weights(API) == {1: 1, 2: 1})


@on_virtual_clock
async def test_damage_that_a_second_attempt_has_seen_is_repaired_by_the_next_sync() -> None:
    async with reconciling(audit_seconds=3600) as rig:
        await rig.apply(vip(WEB, 1, 2), vip(API, 1, 2))
        rig.kernel.before_execute += [lambda: delete(rig.kernel, WEB, SECOND), lambda: delete(rig.kernel, API, SECOND)]
        await rig.apply(vip(WEB, 1, 2, weight=5), vip(API, 1, 2))
        assert rig.kernel.weights() == {1: 5, 2: 5}
        await rig.apply(vip(WEB, 1, 2, weight=6), vip(API, 1, 2))
        assert rig.kernel.weights(API) == {1: 1, 2: 1}


@on_virtual_clock
async def test_the_kernel_is_read_once_in_each_audit_interval_however_often_the_state_changes() -> None:
    async with reconciling() as rig:
        await rig.apply(vip(WEB, 1), vip(API, 1, 2))
        delete(rig.kernel, API, SECOND)
        reads = rig.kernel.reads
        for weight in range(2, 7):
            await trio.sleep(10)
            await rig.apply(vip(WEB, 1, weight=weight), vip(API, 1, 2))
        assert (rig.kernel.reads, rig.kernel.weights(API)) == (reads, {1: 1})
        await trio.sleep(17)
        assert (rig.kernel.reads, rig.kernel.weights(API)) == (reads + 1, {1: 1, 2: 1})


@pytest.mark.parametrize("cause", ["request", "options", "missing service"])
@on_virtual_clock
async def test_what_causes_an_audit_at_once(cause: str) -> None:
    async with reconciling() as rig:
        await rig.apply(vip(WEB, 1, 2))
        reconciler = rig.reconciler
        del rig.kernel.services[WEB.packed]
        reconciler.wake()
        reconciler.compare({WEB, API}, reconciler.served)
        reconciler.compare(set(), frozenset({API}))  # a reading from before the last sync proves nothing
        await trio.sleep(1)
        assert rig.kernel.weights() is None
        if cause == "request":
            reconciler.wake(audit=True)
        elif cause == "options":
            reconciler.set_options(replace(reconciler.options, drain_seconds=5))
        else:
            reconciler.compare({API}, reconciler.served)
        await trio.sleep(1)
        assert rig.kernel.weights() == {1: 1, 2: 1}


@on_virtual_clock
async def test_audits_slow_down_after_five_repairs_and_speed_up_after_a_clean_one() -> None:
    async with reconciling(audit_seconds=10) as rig:
        await rig.apply(vip(WEB, 1, 2))
        for repairs in range(7):
            assert rig.events.count("foreign") == (repairs >= 1) + (repairs >= 5)
            delete(rig.kernel, WEB, SECOND)
            await until_async(lambda: rig.kernel.weights() == {1: 1, 2: 1})
        rig.reconciler.compare(set(), rig.reconciler.served)  # no reason to hurry while the fight lasts
        await until_async(lambda: len(rig.synced_at) == 11)
        assert [round(gap / 10) for gap in gaps(rig.synced_at)] == [1, 1, 1, 1, 1, 1, 2, 2, 1, 1]


@on_virtual_clock
async def test_our_own_changes_and_rare_repairs_are_no_fight() -> None:
    async with reconciling(audit_seconds=200) as rig:
        for weight in range(7, 0, -1):
            rig.reconciler.wake(audit=True)
            await rig.apply(vip(WEB, 1, 2, weight=weight))
        assert "foreign" not in rig.events
        for _ in range(6):
            delete(rig.kernel, WEB, SECOND)
            await until_async(lambda: rig.kernel.weights() == {1: 1, 2: 1}, seconds=230)
        assert rig.events.count("foreign") == 1, "only the first repair is reported"


@on_virtual_clock
async def test_an_audit_that_ends_a_drain_or_a_confirmed_loss_blames_no_other_program() -> None:
    async with reconciling() as rig:
        await rig.apply(vip(WEB, 1, 2, 3, 4, 5))
        rig.kernel.connect(WEB, SECOND, active=1)
        await rig.apply(vip(WEB, 1, 3, 4, 5))
        rig.kernel.connect(WEB, SECOND, active=0)
        rig.reconciler.wake(audit=True)
        await until_async(lambda: 2 not in rig.kernel.weights())
        await rig.apply(vip(WEB, 1))
        await trio.sleep(3 * QUIET_SECONDS)
        assert rig.reconciler.confirm(rig.reconciler.status.held.identity)
        rig.reconciler.wake(audit=True)
        await until_async(lambda: rig.kernel.weights() == {1: 1})
        assert "foreign" not in rig.events


@on_virtual_clock
async def test_a_state_that_arrives_during_a_sync_is_applied_before_waiters_go_on() -> None:
    async with reconciling() as rig:
        rig.kernel.before_execute.append(lambda: rig.reconciler.want(rig.state(vip(WEB, 1, 2))))
        rig.reconciler.want(rig.state(vip(WEB, 1)))
        await rig.reconciler.caught_up()
        assert rig.kernel.weights() == {1: 1, 2: 1}
        assert rig.synced_at == [0, 0]


@on_virtual_clock
async def test_a_minimum_interval_joins_changes_and_their_delay_counts_from_the_first() -> None:
    async with reconciling(min_interval_seconds=10) as rig:
        for weight in (1, 2, 3):
            rig.reconciler.want(rig.state(vip(WEB, 1, weight=weight)), since=trio.current_time())
            await trio.sleep(2)
        assert rig.kernel.weights() == {1: 1}
        await until_async(lambda: rig.kernel.weights() == {1: 3})
        assert rig.synced_at == [0, 10]
        assert rig.reconciler.status.programming.sum == 8


@pytest.mark.parametrize(("own", "seconds"), [(0, 60), (7, 7), (200, 200)])
@on_virtual_clock
async def test_a_removed_backend_keeps_its_connections_for_the_drain_time(own: int, seconds: int) -> None:
    async with reconciling() as rig:
        await rig.apply(vip(WEB, 1, 2, drain_seconds=own))
        rig.kernel.connect(WEB, SECOND, active=1)
        await rig.apply(vip(WEB, 1, drain_seconds=own))
        await trio.sleep(seconds - 0.5)
        assert (rig.kernel.weights(), rig.reconciler.status.draining) == ({1: 1, 2: 0}, 1)
        await trio.sleep(1)
        assert (rig.kernel.weights(), rig.reconciler.status.draining) == ({1: 1}, 0)


@on_virtual_clock
async def test_a_removed_vip_keeps_its_address_until_its_last_connection_has_ended() -> None:
    async with reconciling(host=True, max_loss_percent=100) as rig:
        await rig.apply(vip(WEB, 2), vip(API, 1))
        assert rig.host.addresses == {WEB.address, API.address}
        rig.kernel.connect(WEB, SECOND, active=1)
        await rig.apply()
        await trio.sleep(1.5)
        assert (rig.host.addresses, rig.kernel.weights(), rig.kernel.weights(API)) == ({WEB.address}, {2: 0}, None)
        rig.kernel.connect(WEB, SECOND, active=0)
        await trio.sleep(1.5)
        assert (rig.host.addresses, rig.kernel.services, rig.ledger.keys) == (set(), {}, frozenset())


@on_virtual_clock
async def test_a_failing_host_is_retried_with_back_off_and_does_not_delay_the_kernel() -> None:
    async with reconciling(host=True, audit_seconds=3600) as rig:
        rig.host.is_broken = True
        await rig.apply(vip(WEB, 1))
        assert rig.kernel.weights() == {1: 1}
        await until_async(lambda: len(rig.host.tried_at) == 6)
        assert 4 <= gaps(rig.host.tried_at)[-1] <= 8
        assert rig.events.count("host") == 1
        rig.host.is_broken = False
        await rig.apply(vip(WEB, 1, 2))
        assert rig.host.addresses == {WEB.address}
        await rig.apply(vip(WEB, 1, 2, 3))
        await trio.sleep(600)
        assert len(rig.host.tried_at) == 7, "a host that has all its addresses is left alone"
        audits = rig.host.audits
        rig.reconciler.wake(audit=True)
        await until_async(lambda: rig.host.audits == audits + 1)


@on_virtual_clock
async def test_a_confirmation_is_good_for_one_loss_only() -> None:
    async with reconciling() as rig:
        for _ in range(2):
            await rig.apply(vip(WEB, 1, 2, 3, 4))
            await rig.apply(vip(WEB, 1))
            assert not rig.reconciler.confirm("something else")
            await trio.sleep(3 * QUIET_SECONDS)
            assert rig.kernel.weights() == {1: 1, 2: 1, 3: 1, 4: 1}
            assert rig.reconciler.confirm(rig.reconciler.status.held.identity)
            await rig.reconciler.caught_up()
            assert (rig.kernel.weights(), rig.reconciler.status.held) == ({1: 1, 2: 0, 3: 0, 4: 0}, None)


@on_virtual_clock
async def test_a_loss_in_many_steps_is_measured_against_the_count_before_the_first() -> None:
    async with reconciling(audit_seconds=3600) as rig:
        for left in range(10, 3, -1):
            await rig.apply(vip(WEB, *range(1, left + 1)))
            await trio.sleep(1)
        assert len(rig.kernel.weights()) == 5
        assert rig.reconciler.status.held is not None
        await trio.sleep(QUIET_SECONDS - 2)
        assert len(rig.kernel.weights()) == 5
        await trio.sleep(3)
        assert (len(rig.kernel.weights()), rig.reconciler.status.held) == (4, None)


@on_virtual_clock
async def test_statistics_are_cached_for_a_second_unless_the_table_changes() -> None:
    async with reconciling() as rig:

        async def active(*, fresh: bool = False) -> list[int]:
            rows = (await rig.reconciler.statistics(fresh=fresh))[WEB].destinations
            return [counters.connections.active for counters in rows.values()]

        await rig.apply(vip(WEB, 2))
        assert await active() == [0]
        rig.kernel.connect(WEB, SECOND, active=1)
        assert await active() == [0]
        assert await active(fresh=True) == [1]
        rig.kernel.connect(WEB, SECOND, active=2)
        await trio.sleep(1.1)
        assert await active() == [2]
        await rig.apply(vip(WEB, 2, 3))
        assert await active() == [2, 0]
        rig.kernel.denied = True
        assert await rig.reconciler.statistics(fresh=True) == {}


@pytest.mark.parametrize(
    ("on_exit", "connections", "left", "waits"),
    [("keep", 1, {2: 1}, False), ("flush", 1, None, False), ("drain", 0, None, False), ("drain", 1, {2: 0}, True)],
)
@on_virtual_clock
async def test_what_is_left_after_the_exit(on_exit: str, connections: int, left: dict[int, int] | None, waits: bool) -> None:
    async with reconciling(host=True, on_exit=on_exit) as rig:
        await rig.apply(vip(WEB, 2))
        rig.kernel.connect(WEB, SECOND, active=connections)
    assert rig.kernel.weights() == left
    assert rig.host.addresses == ({WEB.address} if left else set())
    assert rig.ledger.keys == ({WEB} if left else set())
    assert round(trio.current_time()) == (30 if waits else 0)


@on_virtual_clock
async def test_a_drain_on_exit_removes_an_idle_vip_while_another_one_keeps_its_connections() -> None:
    async with reconciling(host=True, on_exit="drain") as rig:
        await rig.apply(vip(WEB, 2), vip(API, 2))
        rig.kernel.connect(WEB, SECOND, active=1)
    assert (rig.kernel.weights(WEB), rig.kernel.weights(API), rig.host.addresses) == ({2: 0}, None, {WEB.address})


class KernelWithConntrack(Kernel):
    def tracked_connections(self, rows, _is_enough):
        return dict.fromkeys(rows, Tracked([], counted=Connections()))


@pytest.mark.parametrize(("vips", "weights"), [([vip(WEB, 1)], {1: 1}), ([], None)], ids=["backend", "VIP"])
@on_virtual_clock
async def test_a_removal_without_a_drain_is_in_effect_only_after_its_cut(vips, weights) -> None:
    options = {"drain_seconds": 0, "max_loss_percent": 100}
    async with reconciling(KernelWithConntrack(), host=True, resets=Resets(pytest.fail), **options) as rig:
        await rig.apply(vip(WEB, 1, 2))
        rig.kernel.connect(WEB, SECOND, active=1)
        await rig.apply(*vips)
        assert rig.kernel.weights() == weights


@pytest.mark.parametrize(("round_seconds", "kept_seconds"), [(1, 1.25), (60, 3)])
@on_virtual_clock
async def test_a_removed_vip_keeps_its_address_for_its_resets_and_delays_no_other_change(round_seconds, kept_seconds):
    async def slow_round(_work):
        await trio.sleep(round_seconds)
        return Knocks()

    resets = Resets(lambda _text: None)
    resets._in_thread = slow_round
    async with reconciling(host=True, resets=resets, drain_seconds=0, max_loss_percent=100) as rig:
        await rig.apply(vip(WEB, 1))
        began = trio.current_time()
        resets.note([Connection("TCP", "10.0.0.9", 4711, WEB.address, WEB.port, "10.0.0.1", 80, "ESTABLISHED", 0)], True)
        rig.reconciler.want(rig.state(vip(API, 1)))
        await trio.sleep(0.1)
        assert rig.host.addresses == {WEB.address, API.address}
        assert rig.kernel.weights(WEB) == {}  # an address is never without its service
        await rig.reconciler.wait_in_effect()
        assert trio.current_time() - began == pytest.approx(kept_seconds)
        assert (rig.host.addresses, rig.kernel.weights(WEB)) == ({API.address}, None)


@pytest.mark.parametrize("on_exit", ["keep", "drain", "flush"])
@on_virtual_clock
async def test_an_exit_sends_its_resets_while_the_vip_has_its_address(monkeypatch, on_exit) -> None:
    addresses = []

    def knock(_connections):
        addresses.append(set(rig.host.addresses))
        return Knocks()

    for end in "clients", "servers":
        monkeypatch.setattr(f"pyminuteman.controller.kernel.resets.knock_at_{end}", knock)
    async with reconciling(host=True, resets=Resets(pytest.fail), on_exit=on_exit) as rig:
        await rig.apply(vip(WEB, 1))
        rig.reconciler.reset([Connection("TCP", "10.0.0.9", 4711, WEB.address, WEB.port, "10.0.0.2", 80, "ESTABLISHED", 0)])
    assert addresses == [{WEB.address}] * 4  # two rounds, since these knocks confirm no reset


@on_virtual_clock
async def test_nothing_is_removed_on_exit_for_a_restart_or_before_the_first_state() -> None:
    async with reconciling(on_exit="flush") as first:
        await first.apply(vip(WEB, 1))
        first.reconciler.keep_on_exit()
    async with reconciling(first.kernel, first.ledger, on_exit="flush"):
        await trio.sleep(300)
    assert first.kernel.weights() == {1: 1}
