"""What the kernel keeps although it is not desired."""

from math import inf

import pytest

from pyminuteman.controller.kernel.held_back import QUIET_SECONDS, Losses, Unsettled, known_out, with_names_of
from pyminuteman.ipvs import Destination, Protocol, Scope, Service, ServiceKey, Snapshot
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Adjustments, Reach
from pyminuteman.vips.table.desired import DesiredState, DesiredTable, NameRecord

WEB, API, NEW = (Service.tcp(f"11.0.0.{number}", 80) for number in (1, 2, 3))


def rows(*numbers: int, weight: int = 1) -> tuple[Destination, ...]:
    return tuple(Destination(f"10.0.0.{number}", 80, weight) for number in numbers)


class Table:
    """A kernel's table that is brought up to what is desired, as far as that is not held back; and a clock."""

    def __init__(self, max_percent: float = 50.0, **services: tuple[Destination, ...]) -> None:
        self.now = 1000.0
        self.max_percent = max_percent
        self.losses = Losses()
        self.current = Snapshot.of(_named(services))

    def want(self, *, after: float = 1.0, confirm: bool = False, **services: tuple[Destination, ...]) -> dict[str, int]:
        """The destinations that work then."""
        self.now += after
        wanted = Snapshot.of(_named(services))
        self.losses = self.losses.judge(
            self.current,
            wanted,
            Scope.everything(),
            now=self.now,
            max_percent=self.max_percent,
            known_out=lambda _service: (),
            confirmed=self.losses.held if confirm else None,
        )
        self.current = Snapshot({**wanted.entries, **self.losses.kept_entries})
        names = {WEB: "web", API: "api", NEW: "new"}
        return {names[service]: sum(row.weight > 0 for row in found) for service, found in self.current.items()}


def _named(services: dict[str, tuple[Destination, ...]]) -> dict[Service, tuple[Destination, ...]]:
    return {{"web": WEB, "api": API, "new": NEW}[name]: found for name, found in services.items()}


ALL = {"web": 4, "api": 4}


@pytest.mark.parametrize("weight", [None, 0])
def test_a_source_that_loses_all_loses_nothing_in_the_kernel(weight: int | None) -> None:
    table = Table(web=rows(1, 2, 3, 4), api=rows(1, 2, 3, 4))
    lost = {} if weight is None else {"web": rows(1, 2, 3, 4, weight=0), "api": rows(1, 2, 3, 4, weight=0)}
    for _ in range(5):
        assert table.want(after=QUIET_SECONDS, **lost) == ALL
        assert table.losses.held is not None
        assert table.losses.held.lost == 8
    assert table.losses.due_after(table.now) == inf, "however long that lasts"
    table.want(confirm=True, **lost)
    assert (table.losses.held, sum(row.weight for found in table.current.values() for row in found)) == (None, 0)


def test_losses_in_quick_steps_add_up() -> None:
    table = Table(web=rows(1, 2, 3, 4), api=rows(1, 2, 3, 4))
    assert table.want(web=rows(1, 2), api=rows(1, 2, 3, 4)) == {"web": 2, "api": 4}
    assert table.want(web=rows(1, 2), api=rows(1, 2)) == {"web": 2, "api": 2}
    assert table.want(web=rows(1, 2), api=rows(1)) == {"web": 2, "api": 2}
    assert str(table.losses.held) == "1 of 4 destinations (62 % with 4 just before)"
    assert table.want(after=QUIET_SECONDS, web=rows(1, 2), api=rows(1)) == {"web": 2, "api": 1}


def test_slow_losses_are_not_held_back() -> None:
    table = Table(web=rows(1, 2, 3, 4), api=rows(1, 2, 3, 4))
    for left in (3, 2, 1):
        there = rows(*range(1, left + 1))
        assert table.want(after=QUIET_SECONDS, web=there, api=there) == {"web": left, "api": left}


def test_a_rolling_replacement_is_never_held_back() -> None:
    table = Table(web=rows(1, 2))
    for number in range(3, 20):
        assert table.want(web=rows(number)) == {"web": 1}
        assert table.want(web=rows(number, number + 1)) == {"web": 2}


def test_the_rest_of_a_loss_is_held_until_the_source_is_quiet() -> None:
    table = Table(web=rows(1, 2, 3, 4), api=rows(1, 2, 3, 4))
    assert table.want() == ALL
    for count in (1, 2, 3):  # one after the other is back, and counts at once
        assert table.want(after=QUIET_SECONDS - 1, web=rows(1, 2, 3, 4, 5), api=rows(*range(1, count + 1))) == {
            "web": 5,
            "api": 4,
        }
    due = table.losses.due_after(table.now)
    assert due == table.now + QUIET_SECONDS
    wanted = {"web": rows(1, 2, 3, 4, 5), "api": rows(1, 2, 3)}
    assert table.want(after=1, new=rows(1), **wanted) == {"web": 5, "api": 4, "new": 1}, "what is new has nothing to do with it"
    assert table.losses.due_after(table.now) == due
    assert table.want(after=due - table.now, new=rows(1), **wanted) == {"web": 5, "api": 3, "new": 1}


def test_a_hold_ends_when_the_backends_are_wanted_again() -> None:
    table = Table(web=rows(1, 2, 3, 4))
    table.want()
    assert table.want(web=rows(1, 2, 3, 4, weight=9)) == {"web": 4}
    assert (table.losses.held, table.losses.kept_entries) == (None, {})


def test_a_confirmation_covers_a_smaller_loss() -> None:
    table = Table(web=rows(1, 2, 3, 4), api=rows(1, 2, 3, 4))
    table.want()
    assert table.want(confirm=True, web=rows(1)) == {"web": 1}
    table = Table(web=rows(1, 2, 3, 4), api=rows(1, 2, 3, 4))
    table.want(web=rows(1))
    assert table.want(confirm=True) == ALL


def test_a_new_loss_limit_rejudges_the_hold() -> None:
    table = Table(web=rows(1, 2, 3, 4))
    table.want()
    table.max_percent = 80.0
    assert table.want(web=rows(1)) == {"web": 1}


def desired(table: DesiredTable, reach: Reach = Reach.UP) -> DesiredState:
    return table.refresh(lambda agent: reach if agent == "10.0.1.2" else Reach.UP)


def test_known_out_covers_both_endpoints_of_a_backend() -> None:
    key = VIPKey.tcp("11.0.0.1", 80)
    backends = (
        Backend("10.0.1.1", 8080, agent="10.0.1.1", local=BackendKey("172.17.0.2", 80)),
        Backend("10.0.1.2", 8080, agent="10.0.1.2"),
        Backend("10.0.1.3", 8080, weight=0),
        Backend("fd00::3", 8080),
    )
    table = DesiredTable(own_addresses=["10.0.1.1"])
    table.replace([Claim(VIP(key, backends), "file")])
    assert known_out(desired(table))(WEB.key.packed) == frozenset(), (
        "a source's own 0 is no reason, nor is what the kernel cannot hold"
    )
    halted = Backend("10.0.1.3", 8080, weight=0, is_halted=True)
    table.replace([Claim(VIP(key, (*backends[:2], halted)), "file")])
    assert known_out(desired(table))(WEB.key.packed) == {Destination("10.0.1.3", 8080).key}
    table.replace([Claim(VIP(key, backends), "file")])
    table.adjust(Adjustments(unhealthy=frozenset({(None, BackendKey("10.0.1.1", 8080))})))
    out = known_out(desired(table, Reach.DOWN))
    places = {Destination("172.17.0.2", 80).key, Destination("10.0.1.2", 8080).key, Destination("10.0.1.1", 8080).key}
    assert not out(API.key.packed)
    assert places - {Destination("10.0.1.1", 8080).key, Destination("172.17.0.2", 80).key} <= set(out(WEB.key.packed)) <= places


def test_a_desired_service_is_not_unsettled() -> None:
    assert WEB.key not in Unsettled()
    both = DesiredState(services={WEB: ()}, unknown=frozenset({WEB.key, API.key}))
    assert [service.key in Unsettled(both) for service in (WEB, API, NEW)] == [False, True, False]
    every = DesiredState(services={WEB: ()}, unknown=frozenset({None}))
    assert [service.key in Unsettled(every) for service in (WEB, API, NEW)] == [False, True, True]


def test_a_dns_name_stays_while_its_service_is_kept() -> None:
    one, two = (NameRecord((f"11.0.0.{number}",), ((Protocol.TCP, 80),)) for number in (1, 2))
    before = DesiredState(names={"one": one, "two": two})
    for names in ({}, {"one": NameRecord()}):
        state = DesiredState(names=names)
        assert with_names_of(before, state, ()) is state
        assert with_names_of(before, state, {WEB.key}).names == {"one": one}
    state = DesiredState(names={"one": two})
    assert with_names_of(before, state, {WEB.key, ServiceKey.tcp("11.0.0.9", 1)}) is state


def test_what_is_spared_under_dh_stands_beside_no_weight_0() -> None:
    """Without a working backend the rows of weight 0 are desired, and dh would refuse their clients."""
    service = Service.tcp("11.0.0.1", 80, scheduler="dh")
    current, wanted = Snapshot.of({service: rows(1)}), Snapshot.of({service: rows(1, 2, weight=0)})
    losses = Losses().judge(current, wanted, Scope.everything(), now=0, max_percent=50, known_out=lambda _service: ())
    assert Snapshot(losses.kept_entries) == current
