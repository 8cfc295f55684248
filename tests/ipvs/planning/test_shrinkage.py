"""What counts as a loss."""

from hypothesis import given

from pyminuteman.ipvs import Destination, Scope, Service, ServiceKey, Snapshot
from pyminuteman.ipvs.planning.shrinkage import KnownOut, Shrinkage, keeping, shrinkage
from tests.support.strategies import tables

WEB, API = Service.tcp("11.0.0.1", 80), Service.tcp("11.0.0.2", 80)
EVERYTHING = Scope.everything()


def rows(*numbers: int, weight: int = 1) -> tuple[Destination, ...]:
    return tuple(Destination(f"10.0.0.{n}", 8080, weight) for n in numbers)


def loss(current: dict[Service, tuple[Destination, ...]], wanted: dict[Service, tuple[Destination, ...]]) -> tuple[int, int]:
    found = shrinkage(Snapshot.of(current), Snapshot.of(wanted), EVERYTHING)
    return found.lost, found.present


def test_loss_is_counted_for_removed_and_shrunk_services() -> None:
    found = shrinkage(
        Snapshot.of({WEB: rows(1, 2, 3), API: rows(1, 2, 3, 4)}), Snapshot.of({API: rows(1, 2, 3)}), Scope.everything()
    )
    assert found.losses == ((ServiceKey.tcp("11.0.0.1", 80), 3), (ServiceKey.tcp("11.0.0.2", 80), 1))
    assert (found.lost, found.present) == (4, 7)
    assert str(found) == "4 of 7 destinations (57 %)"
    assert found.exceeds(50)
    assert not found.exceeds(58)


def test_backends_that_are_replaced_are_no_loss() -> None:
    assert loss({WEB: rows(1, 2)}, {WEB: rows(3, 4)}) == (0, 2)
    assert loss({WEB: rows(1, 2)}, {WEB: rows(3)}) == (1, 2)


def test_what_one_service_gains_does_not_make_up_for_what_another_loses() -> None:
    assert loss({WEB: rows(1, 2), API: rows(1)}, {WEB: (), API: rows(1, 2, 3)}) == (2, 3)


def test_draining_backends_count_as_neither_present_nor_lost() -> None:
    assert loss({WEB: rows(1) + rows(2, 3, weight=0)}, {WEB: rows(1)}) == (0, 1)
    assert loss({WEB: rows(1, 2) + rows(3, weight=0)}, {}) == (2, 2)


def test_a_backend_that_gets_weight_0_is_lost_and_one_that_has_it_does_not_count() -> None:
    assert loss({WEB: rows(1, 2)}, {WEB: rows(1, 2, weight=0)}) == (2, 2)
    assert loss({WEB: rows(1, 2, 3)}, {WEB: rows(1, 2) + rows(3, weight=0)}) == (1, 3)
    assert loss({WEB: rows(1, 2, weight=0)}, {WEB: rows(1, 2, weight=0)}) == (0, 0)
    assert loss({WEB: rows(1, 2, weight=0) + rows(3, 4)}, {WEB: rows(1, 2, weight=0)}) == (2, 2)
    assert loss({WEB: rows(1, 2) + rows(3, 4, weight=0)}, {WEB: rows(1, 2, weight=0) + rows(3, 4)}) == (0, 2)
    assert loss({WEB: rows(1, 2, weight=256)}, {WEB: rows(1, 2, weight=512)}) == (0, 2)


def out(*numbers: int) -> KnownOut:
    """These are known to be out of service."""
    return lambda _service: {row.key for row in rows(*numbers)}


def test_backends_known_to_be_out_are_no_loss() -> None:
    current = Snapshot.of({WEB: rows(1, 2, 3, 4)})
    for wanted in (rows(1) + rows(2, 3, 4, weight=0), rows(1)):
        assert shrinkage(current, Snapshot.of({WEB: wanted}), EVERYTHING, out(2, 3, 4))[:3] == ((), 0, 1)
        assert shrinkage(current, Snapshot.of({WEB: wanted}), EVERYTHING, out(2, 3))[1:3] == (1, 2)


def test_keeping_keeps_working_backends_and_applies_other_changes() -> None:
    current = Snapshot.of({WEB: rows(1, 2, 3, weight=5) + rows(4, weight=0), API: rows(1)})
    wanted = Snapshot.of(
        {Service.tcp("11.0.0.1", 80, scheduler="rr"): rows(1, weight=7) + rows(2, 3, weight=0) + rows(5, weight=0)}
    )
    known = out(3)
    kept = Snapshot(keeping(shrinkage(current, wanted, EVERYTHING, known), current, wanted, known))
    assert kept == {
        Service.tcp("11.0.0.1", 80, scheduler="rr"): rows(1, weight=7) + rows(2, weight=5) + rows(3, 5, weight=0),
        API: rows(1),
    }


def test_loss_identity_depends_only_on_the_losses() -> None:
    one = Shrinkage(((WEB.key, 7),), 7, 10)
    assert one.identity == Shrinkage(((WEB.key, 7),), 7, 20, 3).identity
    assert one.identity != Shrinkage(((WEB.key, 6),), 6, 10).identity
    assert str(Shrinkage(((WEB.key, 3),), 3, 7, 3)) == "3 of 7 destinations (60 % with 3 just before)"


def test_services_out_of_scope_are_no_loss() -> None:
    current = Snapshot.of({WEB: rows(1, 2), API: rows(1)})
    found = shrinkage(current, Snapshot(), Scope.services([API.key]))
    assert (found.lost, found.present) == (1, 1)
    assert str(found) == "1 of 1 destination (100 %)"


def test_an_empty_table_loses_nothing() -> None:
    found = shrinkage(Snapshot(), Snapshot.of({WEB: rows(1)}), EVERYTHING)
    assert (found.percent, found.exceeds(0)) == (0.0, False)


@given(tables(), tables())
def test_no_more_is_lost_than_was_there_and_nothing_of_a_table_that_stays(
    one: dict[Service, tuple[Destination, ...]], other: dict[Service, tuple[Destination, ...]]
) -> None:
    current, wanted = Snapshot.of(one), Snapshot.of(other)
    found = shrinkage(current, wanted, EVERYTHING)
    assert 0 <= found.lost <= found.present <= current.destination_count
    assert shrinkage(current, current, EVERYTHING).lost == 0
    assert found.lost == sum(count for _, count in found.losses)
