"""What a new user writes without reading the source."""

import subprocess
import sys

import pytest

from pyminuteman import Destination, DrainPolicy, IPVSTable, Scope, Service
from pyminuteman.ipvs import ipvsadm
from pyminuteman.testing import FakeKernel

WEB, OTHER = Service.tcp("11.0.0.1", 80), Service.tcp("11.0.0.2", 80)
OLD, NEW = Destination("10.0.0.5", 80), Destination("10.0.0.6", 80)


def table_on(kernel: FakeKernel) -> IPVSTable:
    return IPVSTable(scope=Scope.everything(), backend=kernel, drain=DrainPolicy(60), clock=lambda: 0.0)


@pytest.fixture
def kernel() -> FakeKernel:
    made = FakeKernel()
    with table_on(made) as table:
        table.converge({WEB: [OLD]})
    return made


@pytest.mark.parametrize("web", [WEB, WEB.key, Service.tcp("11.0.0.1", 80, scheduler="rr")])
def test_a_service_stands_for_its_key(kernel: FakeKernel, web: Service) -> None:
    table = table_on(kernel)
    kernel.connect(web, OLD, active=3)
    kernel.connections = ["TCP 0A000009 1267 0B000001 0050 0A000005 0050 ESTABLISHED 900"]
    for found in table.statistics(web), table.statistics(), kernel.statistics(web):
        assert found[web].destinations[OLD].connections.active == 3
        assert (web in found, OTHER in found) == (True, False)
        assert (found.get(web), found.get(OTHER)) == (found[web], None)
        assert list(found) == [WEB.key]
    assert (table.snapshot().service(web), table.snapshot().destinations(web)) == (WEB, (OLD,))
    assert table.connections()[0].concerns(web, OLD)
    assert DrainPolicy(timeout_of={WEB.key: 7}.get).timeout(web) == 7
    assert ipvsadm.format_destination(web, OLD).startswith("-a -t 11.0.0.1:80 ")


def test_counts_for_a_missing_row_are_not_taken_silently(kernel: FakeKernel) -> None:
    for service, row in (OTHER, OLD), (WEB, NEW):
        with pytest.warns(UserWarning, match="no effect until it is added"):
            kernel.connect(service, row, active=1)
    with pytest.raises(TypeError, match="a Destination"):
        kernel.connect(WEB, "10.0.0.5:80", active=1)


def test_closing_a_table_closes_only_that_table(kernel: FakeKernel) -> None:
    closed, beside = table_on(kernel), table_on(kernel)
    closed.close()
    assert beside[WEB] == table_on(kernel)[WEB] == (OLD,)
    with pytest.raises(ValueError, match="this table is closed"):
        closed.snapshot()


def test_an_applied_plan_reports_what_drains(kernel: FakeKernel) -> None:
    table = table_on(kernel)
    assert table.apply(table.plan({WEB: [NEW]})).draining == [(WEB.key, OLD, 60.0)]
    assert not table.apply(table.plan({WEB: [NEW]})).draining


def test_the_fake_needs_no_pytest() -> None:
    program = "import sys; sys.modules['pytest'] = None; from pyminuteman.testing import FakeKernel; FakeKernel()"
    subprocess.run([sys.executable, "-c", program], check=True)
