"""Services at the host's own ports, on a double of the kernel."""

from pathlib import Path

import pytest
import trio

from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.own_ports import OwnPorts
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.ipvs import IPVSTable, Scope, ServiceKey
from pyminuteman.sources.base import SourceState
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.model import VIP, Backend, VIPKey
from tests.support.waiting import until_async

PORT = VIP(VIPKey.tcp("10.0.0.5", 32768), (Backend("172.17.0.2", 80),))
AWAY, BACK = SourceState(own_ports=(PORT,)), SourceState()


def made(kernel: FakeKernel, path: Path) -> OwnPorts:
    has_leftovers = (file := path / "own-ports.json").exists()
    reconciler = Reconciler(
        "own ports",
        open_table=lambda scope, drain: IPVSTable(scope=scope, drain=drain, backend=kernel),
        ledger=Ledger(file, boot="this"),
        options=ReconcilerOptions(scope=Scope.networks("0.0.0.0/0"), max_loss_percent=100.0),
        emit=lambda *_: None,
    )
    return OwnPorts(reconciler, has_leftovers=has_leftovers)


async def leads(kernel: FakeKernel, *keys: ServiceKey) -> None:
    await until_async(lambda: {service.key for service in kernel.read()} == set(keys))


@pytest.mark.trio
async def test_own_ports_follow_sources_and_leftovers_go_once_all_are_read(tmp_path: Path) -> None:
    kernel, key = FakeKernel(), ServiceKey.tcp("10.0.0.5", 32768)
    for number, states in enumerate([[AWAY], [AWAY, None], [None, BACK], [BACK, BACK]]):
        async with trio.open_nursery() as nursery:
            ports = made(kernel, tmp_path)
            nursery.start_soon(ports.run)
            ports.want(states)
            await leads(kernel, *([key] if number < 3 else []))
            await trio.sleep(0.05)
            await leads(kernel, *([key] if number < 3 else []))
            nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_without_own_ports_the_kernel_is_not_touched(tmp_path: Path) -> None:
    kernel = FakeKernel()
    with trio.move_on_after(0.1):
        async with trio.open_nursery() as nursery:
            ports = made(kernel, tmp_path)
            ports.want([BACK, None])
            nursery.start_soon(ports.run)
    assert (kernel.reads, kernel.operations) == (0, 0)
