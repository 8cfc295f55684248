"""The order in which a host adds destinations."""

from random import Random

import pytest

from pyminuteman import Destination, IPVSTable, Scope, Service
from pyminuteman.ipvs import AddDestination
from pyminuteman.testing.fake_kernel import FakeKernel

ROWS = [Destination(f"10.0.0.{number}", 80) for number in range(1, 5)]


@pytest.mark.parametrize(("scheduler", "orders"), [("wlc", 4), ("rr", 4), ("mh", 1), ("sh", 1), ("dh", 1)])
def test_hosts_begin_with_different_backends_unless_the_scheduler_hashes(scheduler: str, orders: int) -> None:
    desired = {Service.tcp(f"11.0.0.{number}", 80, scheduler=scheduler): ROWS for number in (1, 2)}
    last = set()
    for seed in range(30):
        table = IPVSTable(scope=Scope.everything(), backend=FakeKernel(), shuffle=Random(seed))  # noqa: S311 - seeded
        added = [operation for operation in table.converge(desired).plan if isinstance(operation, AddDestination)]
        assert [operation.service for operation in added] == [service for service in desired for _ in ROWS]
        assert not table.plan(desired)
        last.add(added[-1].destination)
    assert len(last) == orders


def test_a_single_addition_is_left_as_it_is() -> None:
    table = IPVSTable(scope=Scope.everything(), backend=FakeKernel(), shuffle=Random(0))  # noqa: S311 - seeded
    assert len(table.converge({Service.tcp("11.0.0.1", 80): ROWS[:1]}).applied) == 2
