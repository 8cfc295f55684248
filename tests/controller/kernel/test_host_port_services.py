"""A host port is one more service of its VIP, and is ours until it is gone."""

from dataclasses import replace
from pathlib import Path

import pytest

from pyminuteman.controller.kernel.intentions import NO_INTENTIONS, Intentions
from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.sync import KernelSync
from pyminuteman.controller.kernel.sync_steps import SyncResult
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.ipvs import IPVSTable, Service, ServiceKey
from pyminuteman.ipvs.records import Command
from pyminuteman.server.metrics.traffic import traffic
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.api.double import observation

WEB = VIPKey.parse("tcp://web@docker:80")
PORT = ServiceKey.tcp("10.0.0.1", 5000)
BACKENDS = tuple(Backend(f"10.0.1.{last}", 8080) for last in range(1, 21))


class Run:
    """One run of a node that has the VIP and its port."""

    def __init__(self, kernel: FakeKernel, ledger: Path | None = None, *, is_host: bool = True) -> None:
        options = ReconcilerOptions(managed=("11.0.0.0/8", "198.19.0.0/16"), drain_seconds=0, max_loss_percent=10)
        self.kernel_sync = KernelSync(Ledger(ledger), options, has_host_ports=is_host)
        self.table = IPVSTable(scope=self.kernel_sync.scope, drain=self.kernel_sync.drain_policy, backend=kernel)
        self.desired = DesiredTable()
        self.desired.put(WEB, [Claim(VIP(WEB, BACKENDS))])
        self.desired.set_host_ports({PORT: WEB})

    def sync(self, intentions: Intentions = NO_INTENTIONS) -> SyncResult:
        return self.kernel_sync.carry_out(
            self.table, self.desired.refresh(lambda _: Reach.UP), audit=False, now=0, intentions=intentions
        )

    def has_port(self) -> bool:
        return PORT in {service.key for service in self.table.snapshot()}


def test_a_port_has_the_rows_of_its_family_and_stays_out_of_dns() -> None:
    desired = Run(FakeKernel()).desired
    ports = {PORT: WEB, ServiceKey.tcp("fd00::1", 80): WEB}
    desired.set_host_ports(ports)
    state = desired.refresh(lambda _: Reach.UP)
    (own, rows), (port, copies) = state.services.items()
    assert (port.key, copies) == (PORT, rows)
    assert [record.addresses for record in state.names.values()] == [(own.key.address,)]
    desired.set_host_ports(dict(ports))
    assert desired.refresh(lambda _: Reach.UP) is state


def test_another_namespace_gets_no_port() -> None:
    run = Run(FakeKernel(), is_host=False)
    assert len(run.sync().served) == 1
    assert not run.has_port()


@pytest.mark.parametrize("restarts", [False, True])
def test_closing_a_port_waits_for_no_source_and_no_confirmation(tmp_path: Path, restarts: bool) -> None:
    kernel, ledger = FakeKernel(), tmp_path / "ledger.json"
    run = Run(kernel, ledger)
    assert run.sync().borrowed == {PORT.address}
    if restarts:
        run = Run(kernel, ledger)
    run.desired.set_host_ports({})
    run.desired.set_unknown([None])
    assert not run.sync().borrowed
    assert not run.has_port()
    assert "host_ports" not in ledger.read_text()


@pytest.mark.parametrize("unknown", [[WEB], []], ids=["unreadable", "held back"])
def test_a_port_is_kept_with_its_vip_until_it_is_closed(unknown: list[VIPKey]) -> None:
    run = Run(FakeKernel())
    run.sync()
    run.desired.put(WEB, [])
    run.desired.set_unknown(unknown)
    assert PORT in run.sync().kept
    run.desired.set_host_ports({})
    run.sync()
    assert not run.has_port()


def test_a_removal_that_another_host_confirms_covers_the_port() -> None:
    run = Run(FakeKernel())
    (own,) = run.sync().served - {PORT}
    run.desired.put(WEB, [])
    assert run.sync().losses.held is not None
    assert not run.sync(Intentions(confirmations={"one": f"{own.packed.hex()} 0".encode()})).served


def test_the_api_and_the_metrics_show_the_port_under_its_vip() -> None:
    run = Run(FakeKernel())
    (own,) = run.sync().served - {PORT}
    seen = observation(desired=run.desired.refresh(lambda _: Reach.UP), statistics=run.table.statistics())
    (vip,) = backends_view(seen).vips
    assert (vip.addresses, vip.host_ports) == ([own.address], ["10.0.0.1:5000"])
    assert b'service="web.docker:80",local_address="10.0.0.1",local_port="5000"' in b"".join(traffic(seen, ()))


def test_the_service_of_another_program_is_left_alone() -> None:
    kernel = FakeKernel()
    kernel.carry_out(Command.ADD_SERVICE, Service.tcp(PORT.address, PORT.port).packed)
    run = Run(kernel)
    assert run.sync().foreign == (PORT,)
    run.desired.set_host_ports({})
    run.sync()
    assert run.has_port()


def test_the_end_of_a_drain_is_no_loss_even_if_no_backend_is_left() -> None:
    run = Run(FakeKernel())
    run.desired.put(WEB, [Claim(VIP(WEB, [Backend("10.0.1.1", 8080, 0)]))])

    run.desired.set_host_ports({PORT: WEB}, are_drained=True)
    assert run.sync().losses.held is None
    assert [row.port for row in run.table[PORT] if row.weight] == [PORT.port], "the host itself refuses new clients"

    run.desired.set_host_ports({PORT: WEB}, are_drained=False)
    assert run.sync().losses.held is None
    assert [row.port for row in run.table[PORT] if row.weight] == []


def test_a_drained_udp_port_keeps_its_backends_without_a_weight() -> None:
    run, dns, port = Run(FakeKernel()), VIPKey.parse("udp://dns@docker:53"), ServiceKey.udp("10.0.0.1", 53)
    run.desired.put(dns, [Claim(VIP(dns, BACKENDS))])
    for are_drained, weight in (False, 1), (True, 0), (False, 1):
        run.desired.set_host_ports({port: dns}, are_drained=are_drained)
        run.sync()
        assert [row.weight for row in run.table[port]] == [weight] * len(BACKENDS)


@pytest.mark.parametrize(
    ("change", "stays"), [({}, False), ({"exclude": ("192.0.2.0/24",)}, True), ({"managed": ("192.0.2.0/24",)}, True)]
)
def test_the_service_of_a_former_floating_address_goes_like_a_closed_port(tmp_path: Path, change: dict, stays: bool) -> None:
    kernel, vip = FakeKernel(), VIP.tcp("192.0.2.10", 80, BACKENDS)
    for options in ({"floating": ("192.0.2.10",)}, change):
        run = Run(kernel, tmp_path / "ledger.json")
        run.kernel_sync.options = replace(run.kernel_sync.options, drain_seconds=60, **options)
        run.desired.put(vip.key, [Claim(vip)])
        assert run.sync().losses.held is None
    assert (ServiceKey.tcp("192.0.2.10", 80).packed in kernel.services) == stays


def test_a_service_that_keepalived_may_have_taken_over_stays_for_good(tmp_path, monkeypatch, caplog):
    kernel, vip = FakeKernel(), VIP.tcp("192.0.2.10", 80, BACKENDS)
    ours_floats, keepalived_takes_over, keepalived_restarts = (("192.0.2.10",), False), ((), True), ((), False)
    for floating, has_vrrp in ours_floats, keepalived_takes_over, keepalived_restarts:
        monkeypatch.setattr("pyminuteman.controller.kernel.sync.runs_vrrp", lambda answer=has_vrrp: answer)
        run = Run(kernel, tmp_path / "ledger.json")
        run.kernel_sync.options = replace(run.kernel_sync.options, floating=floating)
        run.desired.put(vip.key, [Claim(vip)])
        run.sync()
        assert len(run.table.snapshot().destinations(ServiceKey.tcp("192.0.2.10", 80))) == len(BACKENDS)
    assert caplog.text.count("keepalived may use them") == 1
