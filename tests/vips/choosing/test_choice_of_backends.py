"""Which backends take connections: backups, near ones, none when all fail, and slow starts."""

from dataclasses import replace
from math import inf

import pytest

from pyminuteman.controller.kernel.held_back import known_out
from pyminuteman.ipvs import Destination
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPSettings
from pyminuteman.vips.resolution import Adjustments, Reach, Reason
from pyminuteman.vips.table.desired import DesiredTable

WEB = VIPKey.tcp("11.0.0.1", 80)


def at(number, weight=1, *, backup=False):
    return Backend(f"10.0.0.{number}", 80, weight, f"10.0.0.{number}", backup=backup)


def targets(numbers):
    return frozenset((None, BackendKey(f"10.0.0.{number}", 80)) for number in numbers)


class Table:
    """The table of the host 10.0.0.1, which starts at the time 0."""

    def __init__(self, *backends, key=WEB, **settings):
        self.table, self.key, self.settings = DesiredTable(own_addresses=["10.0.0.1"]), key, VIPSettings(**settings)
        self.claim(*backends)

    def claim(self, *backends):
        self.table.replace([Claim(VIP(self.key, backends, self.settings))])

    def weights(self, now=0.0, *, silent=(), **adjustments):
        self.table.adjust(Adjustments(**{name: targets(numbers) for name, numbers in adjustments.items()}))
        self.table.set_time(now)
        self.state = self.table.refresh(lambda host: Reach.SUSPECT if int(host[7:]) in silent else Reach.UP)
        self.resolution = self.state.resolutions[self.key]
        ((self.service, rows),) = self.resolution.services
        return {int(row.address[7:]): row.weight for row in rows}

    def used(self, **conditions):
        return {number for number, weight in self.weights(**conditions).items() if weight}


@pytest.mark.parametrize(
    ("conditions", "used"),
    [
        ({}, {2, 3}),
        ({"unhealthy": [2]}, {3}),
        ({"unhealthy": [2], "ejected": [3]}, {8, 9}),
        ({"ejected": [2], "drained": [3], "unhealthy": [8]}, {9}),
        ({"silent": [2], "drained": [3]}, {2}),
        ({"unhealthy": [2, 3, 8, 9]}, {8, 9}),
        ({"unhealthy": [2, 3], "ejected": [8, 9]}, {2, 3}),
    ],
)
def test_backups_are_used_only_while_no_ordinary_backend_works(conditions, used):
    table = Table(at(2), at(3), at(8, backup=True), at(9, backup=True))
    assert table.used(**conditions) == used
    assert table.weights() == {2: 1, 3: 1, 8: 0, 9: 0}, "a backup keeps its connections when the others are back"


def containers(count, *unhealthy):
    """The backends 2 to ``count + 1``, of which the source calls some unhealthy."""
    numbers = range(2, count + 2)
    return [replace(at(number), is_halted=number in unhealthy, backup=number in unhealthy) for number in numbers]


@pytest.mark.parametrize(
    ("failures", "used"),
    [([[2], [3]], {3}), ([[3], [2]], {2}), ([[4], [2], [3]], {2, 3}), ([[2], [3, 4, 5]], {3, 4, 5}), ([[2, 3]], {2, 3})],
)
def test_if_all_containers_are_unhealthy_the_half_that_was_healthy_last_is_used(failures, used):
    count, unhealthy = sum(map(len, failures)), []
    table = Table(*containers(count))
    table.used()
    for now, together in enumerate(failures):
        unhealthy += together
        table.claim(*containers(count, *unhealthy))
        table.used(now=now)
    assert table.used() == used


def test_containers_that_broke_long_before_the_last_one_stay_out():
    table = Table(*containers(3))
    for now, unhealthy in ((0, []), (0, [2]), (70, [2, 3]), (140, [2, 3, 4])):
        table.claim(*containers(3, *unhealthy))
        table.used(now=now)
    assert table.used() == {4}


def test_containers_that_were_never_seen_to_work_stay_out_however_many_they_are():
    table = Table(*containers(3, 2, 3))
    table.used()
    table.claim(*containers(3, 2, 3, 4))
    assert table.used() == {4}


def test_a_container_that_fails_only_our_check_is_better_than_an_unhealthy_one():
    assert Table(*containers(2, 2)).used(unhealthy=[2, 3]) == {3}


def test_the_order_of_failures_yields_to_better_evidence():
    table = Table(*containers(2))
    for now, unhealthy in enumerate(([], [2], [2, 3])):
        table.claim(*containers(2, *unhealthy))
        table.used(now=now)
    assert table.used(ejected=[3]) == table.used(drained=[3]) == {2}
    assert table.used(drained=[2, 3]) == set()
    table.claim(*containers(2, 3))
    assert table.used() == {2}
    table.claim(*containers(2, 2, 3))
    assert table.used(now=3) == {2}


def test_a_node_that_starts_does_not_take_the_order_of_its_news_for_that_of_the_failures():
    table = Table(*containers(1, 2))
    table.used()
    table.claim(*containers(2, 2, 3))
    assert table.used() == {2, 3}


@pytest.mark.parametrize("conditions", [{"unhealthy": [2, 9]}, {"ejected": [2, 9]}])
def test_refuse_uses_no_backend_where_keep_fails_open(conditions):
    keeping, refusing = Table(at(2), at(9)), Table(at(2), at(9, backup=True), when_all_fail="refuse")
    assert (keeping.weights(**conditions), bool(keeping.resolution.failed_open)) == ({2: 1, 9: 1}, True)
    assert (refusing.weights(**conditions), bool(refusing.resolution.failed_open)) == ({2: 0, 9: 0}, False)
    assert refusing.used(unhealthy=[2]) == {9}


def test_only_a_failed_check_cuts_connections():
    table = Table(at(2), at(3), at(4), at(5), cut_connections=True)
    assert table.weights(unhealthy=[2], drained=[3], ejected=[4]) == {3: 0, 4: 0, 5: 1}
    assert table.used(unhealthy=[2, 3, 4, 5]) == {2, 3, 4, 5}, "what is used for want of better is not cut"
    refusing = Table(at(2), at(3, 0), cut_connections=True, when_all_fail="refuse")
    assert refusing.weights(unhealthy=[2, 3]) == {}
    assert len(known_out(refusing.state)(refusing.service.key.packed)) == 2, "or the removal would be held back"
    assert Destination("10.0.0.3", 80).key in known_out(refusing.state)(refusing.service.key.packed)


def test_prefer_host_spills_over_while_the_local_backend_is_out():
    table = Table(at(1), at(2), at(9, backup=True), prefer="host")
    assert [table.used(), table.used(unhealthy=[1]), table.used(drained=[1, 2])] == [{1}, {2}, {9}]
    assert Table(at(2), at(3), prefer="host").used() == {2, 3}
    assert Table(at(1), at(2), prefer="host").used(unhealthy=[1, 2]) == {1, 2}
    assert Table(at(1), at(2), prefer="host", key=VIPKey.udp("11.0.0.1", 80)).weights() == {1: 1}


def test_prefer_a_tag_stays_near_while_half_of_the_near_backends_work():
    table = Table(*map(at, range(1, 7)), prefer="zone")
    assert table.used() == {1, 2, 3, 4, 5, 6}, "this node does not have the tag"
    table.table.set_near({"zone": frozenset({"10.0.0.2", "10.0.0.3", "10.0.0.4"})})
    assert [table.used(), table.used(unhealthy=[1, 2]), table.used(unhealthy=[1, 2, 3])] == [{1, 2, 3, 4}, {3, 4}, {4, 5, 6}]


def test_a_newcomers_share_grows_and_the_scheduler_stays():
    table = Table(at(2, 3), slow_start_seconds=9)
    assert (table.weights(), table.service.scheduler, table.table.again_at) == ({2: 3}, "wrr", inf)
    table.claim(at(2, 3), at(3, 2))
    now, seen = 100.0, []
    while now < inf:
        seen.append((round(now), table.weights(now), table.service.scheduler, table.resolution.slow_starts))
        now = table.table.again_at
    growing = [(99 + step, {2: 30, 3: 2 * step}, "wrr", ((at(3).key, 10 * step),)) for step in range(1, 10)]
    assert seen == [*growing, (109, {2: 3, 3: 2}, "wrr", ())]


def test_a_backend_starts_slowly_after_a_failure_and_not_after_a_silence():
    table = Table(at(2, 5), at(3), slow_start_seconds=9, scheduler="rr")
    assert table.weights(silent=[3]) == {2: 1, 3: 0}, "rr gives equal shares, whatever the weights"
    assert table.weights(1) == {2: 1, 3: 1}
    table.weights(2, unhealthy=[3])
    assert table.weights(3) == {2: 10, 3: 1}
    assert (table.weights(4, silent=[3]), table.resolution.slow_starts) == ({2: 1, 3: 0}, ())
    assert table.weights(5) == {2: 10, 3: 3}
    assert (table.weights(12), table.service.scheduler, table.table.again_at) == ({2: 1, 3: 1}, "wrr", inf)


@pytest.mark.parametrize("scheduler", ["wlc", "rr"])
def test_a_table_without_a_clock_has_the_same_services_as_one_whose_slow_starts_are_over(scheduler):
    once, running = (Table(at(2, 5), at(3), slow_start_seconds=9, scheduler=scheduler) for _ in range(2))
    running.weights()
    assert dict(once.table.refresh(lambda _: Reach.UP).services) == dict(running.state.services)


def test_a_restart_does_not_repeat_a_slow_start_and_a_removed_vip_needs_no_timer():
    table = Table(at(2), at(3), slow_start_seconds=30)
    assert (table.weights(1000), table.service.scheduler, table.table.again_at) == ({2: 1, 3: 1}, "wrr", inf)
    table.claim(at(2), at(3), at(4))
    assert table.weights(1001) == {2: 10, 3: 10, 4: 1}
    table.table.replace([])
    assert table.table.again_at == inf


def test_a_suspicion_does_not_close_a_vip_that_refuses_when_all_fail():
    table = Table(at(2), at(3), when_all_fail="refuse")
    assert table.used(silent=[2]) == {3}
    assert table.used(silent=[2], unhealthy=[3]) == {2}


@pytest.mark.parametrize("backup", [False, True])
@pytest.mark.parametrize("trouble", [Trouble.ON_TRIAL, Trouble.LAGGING, Trouble.STRAINED])
def test_no_backend_is_said_to_stand_by_while_all_hosts_are_down(trouble, backup):
    table = Table(at(2), at(3, backup=backup)).table
    table.adjust(Adjustments(troubles=dict.fromkeys(targets([3]), trouble)))
    (exclusion,) = table.refresh(lambda _host: Reach.DOWN).exclusions
    assert (exclusion.reason, exclusion.detail, exclusion.held) == (Reason.DOWN, "10.0.0.3", True)


@pytest.mark.parametrize(
    ("trouble", "used"),
    [(Trouble.UNCHECKED, {2}), (Trouble.NONE, {3}), (Trouble.UNHEALTHY, set()), (Trouble.EJECTED, set())],
)
def test_the_former_address_of_a_name_serves_only_until_the_new_one_is_checked(trouble, used):
    former, new = Backend("10.0.0.2", 80, name="db", backup=True), Backend("10.0.0.3", 80, name="db")
    table = Table(former, new, when_all_fail="refuse").table
    table.adjust(Adjustments(troubles={(WEB, new.key): trouble}))
    (rows,) = table.refresh(lambda _: Reach.UP).services.values()
    assert {int(row.address[7:]) for row in rows if row.weight} == used
