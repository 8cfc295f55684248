"""Packing in C comes to the same as packing in Python, and what cannot be is refused in the same words."""

import random
from collections.abc import Iterator

import pytest
from hypothesis import given

from pyminuteman.ipvs import Destination, NetlinkBackend, Service, Snapshot
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.ipvs.impossible_tables import IMPOSSIBLE
from tests.support.puppet import PuppetKernel
from tests.support.strategies import tables


@pytest.fixture(scope="module")
def puppet() -> Iterator[NetlinkBackend]:
    kernel = PuppetKernel(FakeKernel())
    with kernel.backend() as backend:
        yield backend
    kernel.close()


@given(table=tables())
def test_a_table_is_packed_alike(puppet: NetlinkBackend, table: dict) -> None:
    packed = puppet.pack(list(table), list(table.values()))
    assert len(packed) == len(table)
    assert packed.flat == Snapshot.of(table).flat
    assert packed == Snapshot.of(table)


@pytest.mark.parametrize("seed", range(5))
def test_destinations_may_come_in_any_order_and_collection(puppet: NetlinkBackend, seed: int) -> None:
    rng = random.Random(seed)  # noqa: S311 - reproducible
    rows = [Destination(f"10.0.{n // 250}.{n % 250 + 1}", 80, n) for n in range(500)]
    table: dict = {}
    for number in rng.sample(range(1, 250), 60):
        some = rng.sample(rows, rng.choice((0, 1, 2, 9, 300)))
        table[Service.tcp(f"11.0.0.{number}", 80)] = rng.choice((list, tuple, frozenset, dict.fromkeys))(some)
    assert puppet.pack(list(table), list(table.values())) == Snapshot.of(table)


@pytest.mark.parametrize(("table", "error", "reason"), IMPOSSIBLE)
def test_an_invalid_table_is_refused(puppet: NetlinkBackend, table: dict, error: type[Exception], reason: str) -> None:
    with pytest.raises(error, match=reason):
        puppet.pack(list(table), list(table.values()))


def test_a_generator_is_read_once(puppet: NetlinkBackend) -> None:
    rows = [Destination("10.0.0.1", 80), Destination("10.0.0.2", 80)]
    web = Service.tcp("11.0.0.1", 80)
    assert puppet.pack([web], [(row for row in rows)]) == Snapshot.of({web: rows})  # type: ignore[list-item]
