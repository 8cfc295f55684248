"""Two hosts whose containers have the same address on their bridges. This host is 10.0.0.1."""

from functools import partial

import pytest

from pyminuteman.controller.kernel.held_back import known_out, packed_endpoint
from pyminuteman.controller.operators.drain_reports import endpoints_in_use, has_connections
from pyminuteman.ipvs import Destination, IPVSTable, Scope, ServiceKey
from pyminuteman.testing import FakeKernel
from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.model import VIP, Backend, BackendKey
from pyminuteman.vips.resolution import Adjustments, Conditions, Reach, resolve
from pyminuteman.vips.table.desired import DesiredState

INSIDE = BackendKey("172.17.0.2", 80)
HERE, THERE = (Backend(host, 32768, agent=host, local=INSIDE) for host in ("10.0.0.1", "10.0.0.2"))
WEB, SERVICE = VIP.tcp("11.0.0.1", 80, [HERE, THERE]), ServiceKey.tcp("11.0.0.1", 80)
OWN = frozenset({HERE.agent})


def with_drained(backend: Backend) -> DesiredState:
    conditions = Conditions(lambda _: Reach.UP, OWN, Adjustments(drained=frozenset({(None, backend.key)})))
    resolution = resolve(WEB, AddressBook(), conditions)
    return DesiredState(dict(resolution.services), {WEB.key: resolution}, own_addresses=OWN)


@pytest.mark.parametrize(("drained", "row", "other"), [(HERE, INSIDE, THERE.key), (THERE, THERE.key, INSIDE)])
def test_a_drain_waits_for_its_own_container_and_not_for_the_twin(drained, row, other) -> None:
    state, kernel = with_drained(drained), FakeKernel()
    table = IPVSTable(scope=Scope.everything(), backend=kernel)
    table.converge(state.services)
    kernel.connect(SERVICE, Destination(other.address, other.port), active=1)
    assert not has_connections([(WEB, drained)], state, partial(endpoints_in_use, [table.statistics()]))
    kernel.connect(SERVICE, Destination(row.address, row.port), active=1)
    assert has_connections([(WEB, drained)], state, partial(endpoints_in_use, [table.statistics()]))


def test_the_twin_of_a_drained_container_is_still_guarded_against_large_losses() -> None:
    assert packed_endpoint(INSIDE) not in known_out(with_drained(THERE))(SERVICE.packed)
    assert packed_endpoint(INSIDE) in known_out(with_drained(HERE))(SERVICE.packed)
