"""A reconciler with a double of the kernel and of the host, for tests on a virtual clock."""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any

import trio

from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.host.errors import HostSetupError
from pyminuteman.ipvs import IPVSTable, ServiceKey
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredState, DesiredTable
from tests.support.virtual_time import running

WEB, API = ServiceKey.tcp("11.0.0.1", 80), ServiceKey.tcp("11.0.0.2", 80)


def vip(key: ServiceKey, *hosts: int, weight: int = 1, **settings: Any) -> VIP:
    """A VIP with a backend on port 80 of each of these hosts of 10.0.0.0/24."""
    backends = tuple(Backend(f"10.0.0.{host}", 80, weight, f"10.0.0.{host}") for host in hosts)
    return VIP(VIPKey(key.protocol, key.address, key.port), backends, VIPSettings(**settings))


class Kernel(FakeKernel):
    def weights(self, key: ServiceKey = WEB) -> dict[int, int] | None:
        """The weights of a service by the last number of each address; None if there is no such service."""
        if key.packed not in self.services:
            return None
        return {int(row.address.rpartition(".")[2]): row.weight for row in self.statistics(key)[key].destinations}


class Host:
    """The addresses of a host. It checks that none of them is ever without its service."""

    def __init__(self, kernel: Kernel) -> None:
        self.kernel = kernel
        self.addresses: set[str] = set()
        self.tried_at: list[float] = []
        self.audits = 0
        self.is_broken = False

    def before_ipvs(self, addresses: Iterable[str], _services: Iterable[ServiceKey]) -> None:
        self._check()
        self.addresses &= set(addresses)

    def after_ipvs(self, addresses: Iterable[str], _services: Iterable[ServiceKey]) -> None:
        self.tried_at.append(trio.current_time())
        if self.is_broken:
            raise HostSetupError("firewall", "it is locked")
        self.addresses |= set(addresses)
        self._check()

    def audit(self, _addresses: Iterable[str], _services: Iterable[ServiceKey]) -> bool:
        self.audits += 1
        return False

    def _check(self) -> None:
        assert all(ServiceKey.tcp(address, 80).packed in self.kernel.services for address in self.addresses)


class Rig:
    """A reconciler of 11.0.0.0/8 and of the names' network. Further arguments are options that differ from the defaults."""

    def __init__(
        self,
        kernel: Kernel | None = None,
        ledger: Ledger | None = None,
        *,
        host: bool = False,
        sweeper: Any = None,
        resets: Any = None,
        **options: Any,
    ) -> None:
        self.kernel = Kernel() if kernel is None else kernel
        self.ledger = Ledger(None, boot="") if ledger is None else ledger
        self.host = Host(self.kernel)
        self.desired = DesiredTable()
        self.events: list[str] = []
        self.synced_at: list[float] = []
        self.reconciler = Reconciler(
            "",
            open_table=partial(_open_table, self.kernel),
            ledger=self.ledger,
            options=ReconcilerOptions(managed=("11.0.0.0/8", "198.19.0.0/16"), **options),
            emit=lambda kind, *_: self.events.append(kind),
            host=self.host if host else None,
            sweeper=sweeper,
            resets=resets,
            on_result=lambda *_: self.synced_at.append(trio.current_time()),
            clock=trio.current_time,
            rng=Random(0),  # noqa: S311 - of a test
        )

    def state(self, *vips: VIP) -> DesiredState:
        self.desired.replace(map(Claim, vips))
        return self.desired.refresh(lambda _: Reach.UP)

    async def apply(self, *vips: VIP) -> None:
        """Ask for these VIPs, which must differ from the last ones, and wait until that has been tried."""
        self.reconciler.want(self.state(*vips))
        await self.reconciler.wait_in_effect()


def _open_table(kernel: Kernel, scope: Any, drain: Any) -> IPVSTable:
    return IPVSTable(scope=scope, drain=drain, backend=kernel, clock=trio.current_time)


@asynccontextmanager
async def reconciling(*parts: Any, **options: Any) -> AsyncIterator[Rig]:
    rig = Rig(*parts, **options)
    async with running(rig.reconciler.run):
        yield rig
