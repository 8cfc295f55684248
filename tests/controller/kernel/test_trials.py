"""A trial's threshold counts from the connections that the destination has in each table."""

from dataclasses import replace

from pyminuteman.controller.kernel.trials import Trials
from pyminuteman.ipvs import IPVSTable, Scope
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.controller.probing_host import WEB
from tests.support.controller.sampled_clients import FIN, warm


class Table(IPVSTable):
    """Each destination has as many open connections as closed ones."""

    each = 0

    def statistics(self, key=None):
        def counted(one):
            return replace(one, connections=replace(one.connections, active=self.each, inactive=self.each))

        return {
            key: replace(service, destinations={row: counted(counters) for row, counters in service.destinations.items()})
            for key, service in super().statistics(key).items()
        }


def test_the_threshold_is_fixed_when_a_trial_begins() -> None:
    host, trials, table, known = warm(), Trials(), Table(scope=Scope.everything(), backend=FakeKernel()), []

    def thresholds() -> list[int]:
        trials.follow(known, [host.state.resolutions[WEB]])
        known[:] = [host.state.resolutions[WEB]]
        services = trials.apply(table, host.state.services)
        table.converge(services)
        return [row.upper_threshold for rows in services.values() for row in rows]

    host.rounds(3, FIN, to=[2])
    host.wait(3)
    assert thresholds() == [0, 1, 0, 0], "the table does not have the service yet"
    host.connect(2, FIN)
    assert thresholds() == [0, 0, 0, 0]
    host.wait(4)
    table.each = 5
    assert thresholds() == [0, 11, 0, 0]
    table.each = 6
    assert thresholds() == [0, 11, 0, 0]
