"""A reconciler on a real kernel, with ipvsadm at work beside it: what somebody else made in time is not taken over."""

import os
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest
import trio

from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.ipvs import ApplyReport, IPVSTable, NetlinkBackend, Scope, Service, ServiceKey
from tests.support.controller.desired_states import state, vip
from tests.support.kernel import ipvsadm
from tests.support.waiting import until_async

pytestmark = pytest.mark.kernel

MANAGED = Scope.networks("11.0.0.0/8")
THEIRS = "-A -t 11.0.0.1:80 -s lc\n-a -t 11.0.0.1:80 -r 10.9.9.9:80 -m -w 7\n"
OURS = "-A -t 11.0.0.2:80 -s wlc\n-a -t 11.0.0.2:80 -r 10.0.0.1:80 -m -w 1\n"


class Raced(IPVSTable):
    """Somebody makes a service in the very moment before we add ours."""

    raced = False

    def add_services(self, services: Iterable[Service]) -> ApplyReport:
        """When all that was read is of before."""
        if not self.raced:
            self.raced = True
            trio.from_thread.run_sync(lambda: ipvsadm("-R", stdin=THEIRS))
        return super().add_services(services)


def _reconciler(ledger: Ledger, table: type[IPVSTable], told: list[str]) -> Reconciler:
    here = f"/proc/{os.getpid()}/ns/net"  # of this thread: a worker may be left over from a test in another namespace
    return Reconciler(
        "",
        open_table=lambda scope, drain: table(scope=scope, drain=drain, netns=here),
        ledger=ledger,
        options=ReconcilerOptions(scope=MANAGED, drain_seconds=0, audit_seconds=3600.0, max_loss_percent=100.0),
        emit=lambda kind, text, _data: told.append(f"{kind}: {text}"),
    )


async def _race(path: Path, table: type[IPVSTable], between: Callable[[], object]) -> None:
    told: list[str] = []
    ledger = Ledger(path)
    one = _reconciler(ledger, table, told)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.run)
        one.want(state())
        await until_async(lambda: one.status.syncs_total == 1)
        between()
        one.want(state(vip(2), vip(1, "11.0.0.2")))
        await until_async(lambda: one.status.syncs_total == 2)
        assert ipvsadm("-Sn") == THEIRS + OURS, told
        assert one.status.foreign == (ServiceKey.tcp("11.0.0.1", 80),), told
        one.want(state())
        await until_async(lambda: one.status.syncs_total == 3)
        assert ipvsadm("-Sn") == THEIRS, told
        assert ledger.keys == Ledger(path).keys == frozenset()
        nursery.cancel_scope.cancel()
    ipvsadm("-C")


@pytest.mark.trio
async def test_a_foreign_service_created_since_the_last_read_stays_foreign(tmp_path: Path) -> None:
    await _race(tmp_path / "ledger.json", IPVSTable, lambda: ipvsadm("-R", stdin=THEIRS))


@pytest.mark.trio
async def test_a_foreign_service_created_just_before_ours_stays_foreign(tmp_path: Path) -> None:
    await _race(tmp_path / "ledger.json", Raced, lambda: None)


@pytest.mark.trio
async def test_a_flushed_table_is_restored_when_its_services_are_read(tmp_path: Path) -> None:
    one = _reconciler(Ledger(tmp_path / "ledger.json"), IPVSTable, [])
    with NetlinkBackend() as reader:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one.run)
            one.want(state(vip(1, "11.0.0.2")))
            await until_async(lambda: one.served)
            one.compare(reader.rates().keys(), one.served)  # all is there
            ipvsadm("-C")
            one.compare(reader.rates().keys(), one.served)
            await until_async(lambda: one.status.syncs_total > 1)  # a sync is counted after its thread has written the table
            assert (one.status.syncs_total, ipvsadm("-Sn")) == (2, OURS)
            nursery.cancel_scope.cancel()
    ipvsadm("-C")
