"""When conntrack is searched for stranded flows, and which of them are deleted."""

from dataclasses import replace

import pytest
import trio

from pyminuteman.controller.kernel import flow_sweeper
from pyminuteman.controller.kernel.flow_sweeper import FlowSweeper
from pyminuteman.controller.kernel.stranded_flows import searches, services_to_search
from pyminuteman.controller.kernel.sync_steps import SyncResult
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.kernel_calls.nfnetlink import Flow
from pyminuteman.ipvs import ApplyReport, Destination, ForwardingMethod, Plan, Service, ServiceFlags, ServiceKey, Snapshot
from pyminuteman.ipvs.port_groups import PortGroup
from tests.controller.kernel_rig import API, WEB, reconciling, vip
from tests.support.virtual_time import on_virtual_clock

VIP, CLIENT, BACKEND = (WEB.address, WEB.port), ("10.9.9.9", 1000), ("10.0.0.1", 80)
DNS = ServiceKey.udp(*VIP)


class Conntrack:
    """Records the services that are searched for."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.searched, self.is_broken = set(), False
        monkeypatch.setattr(flow_sweeper, "find_flows", self.find)
        monkeypatch.setattr(flow_sweeper, "delete_flows", lambda *_, **__: [])

    def find(self, _family, protocol, _is_stale, targets, **_):
        if self.is_broken:
            raise HostSetupError("conntrack", "no module")
        self.searched.update(ServiceKey(protocol, *target) for target in targets)
        return []

    async def take(self) -> set[ServiceKey]:
        await trio.sleep(200)  # several audits
        searched, self.searched = self.searched, set()
        return searched


@pytest.mark.parametrize(
    ("server", "has_reply", "is_masqueraded", "is_stranded"),
    [
        pytest.param(VIP, False, False, True, id="began without the service"),
        pytest.param(VIP, True, False, True, id="answered by the host's own server"),
        pytest.param(BACKEND, False, False, True, id="began without the rules"),
        pytest.param(BACKEND, True, False, False, id="works without masquerading"),
        pytest.param(BACKEND, False, True, False, id="one-way"),
    ],
)
def test_which_flows_are_stranded(server, has_reply, is_masqueraded, is_stranded) -> None:
    (search,) = searches(Snapshot.of({Service(DNS): [Destination(*BACKEND)]}), [DNS])
    assert search.may_be_stranded(Flow(17, CLIENT, VIP, server, has_reply, is_masqueraded=is_masqueraded)) == is_stranded


def test_routed_services_and_marks_are_not_searched() -> None:
    table = Snapshot.of({Service(DNS): [Destination(*BACKEND, 1, ForwardingMethod.ROUTE)]})
    assert searches(table, [DNS, ServiceKey.fwmark(7)]) == []


def test_a_sync_that_has_met_another_programs_change_searches_everything() -> None:
    nothing = ApplyReport(Plan(), 0.0)
    before = SyncResult(nothing, nothing, 1, 1, served=frozenset({WEB}))
    assert services_to_search(before, replace(before, report=replace(nothing, attempts=2))) == {WEB}


@pytest.mark.parametrize("adopt", ["no", "desired"])
@on_virtual_clock
async def test_only_starts_repairs_and_new_udp_services_cause_a_search(monkeypatch, adopt) -> None:
    conntrack = Conntrack(monkeypatch)
    async with reconciling(sweeper=FlowSweeper(print), adopt=adopt) as rig:
        await rig.apply(vip(WEB, 1))
        assert await conntrack.take() == {WEB}
        tcp = vip(WEB, 1, 2, scheduler="rr"), vip(API, 1)
        await rig.apply(*tcp)
        assert await conntrack.take() == set()
        await rig.apply(*tcp, vip(DNS, 1))
        assert await conntrack.take() == {DNS}
        await rig.apply(*tcp, vip(DNS, 1, 2, flags=ServiceFlags.ONE_PACKET))
        assert await conntrack.take() == set()
        await rig.apply(*tcp, vip(DNS, 1, 2))
        assert await conntrack.take() == {DNS}
        del rig.kernel.services[API.packed]
        assert await conntrack.take() == {API}


@on_virtual_clock
async def test_the_search_is_repeated_when_the_host_or_conntrack_works_again(monkeypatch) -> None:
    conntrack, told = Conntrack(monkeypatch), []
    async with reconciling(sweeper=FlowSweeper(told.append), host=True) as rig:
        conntrack.is_broken = rig.host.is_broken = True
        await rig.apply(vip(WEB, 1))
        assert await conntrack.take() == set()
        assert [step.reason for step in rig.reconciler.host_status()] == ["no module"]
        conntrack.is_broken = False
        assert await conntrack.take() == {WEB}
        assert (rig.reconciler.host_status(), told) == ([], ["stranded flows: no module"])
        rig.host.is_broken = False
        assert await conntrack.take() == {WEB}
        assert await conntrack.take() == set()
        rig.host.audit = lambda *_: True  # it puts an address back
        assert await conntrack.take() == {WEB}


def test_the_further_ports_of_a_vip_are_searched_and_no_others() -> None:
    group = PortGroup(DNS, 1, ((80, 89),))
    (search,) = searches(Snapshot.of({Service(DNS): [Destination(*BACKEND)]}), [DNS], [group])
    assert (DNS.address, 0) in search.targets()
    ends = (85, DNS.address), (85, BACKEND[0]), (99, DNS.address)
    flows = [Flow(17, CLIENT, (DNS.address, port), (server, port), is_masqueraded=True) for port, server in ends]
    assert list(map(search.may_be_stranded, flows)) == [True, False, False]
