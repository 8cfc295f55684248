"""``ip_vs`` is unloaded and loaded again: its netlink family has another number, and the old one is answered ENOENT."""

from collections.abc import Callable, Iterator
from errno import ENOENT, EPROTONOSUPPORT

import pytest

from pyminuteman.ipvs import (
    AddDestination,
    AddService,
    Destination,
    IPVSUnavailableError,
    NetlinkBackend,
    Plan,
    RemoveDestination,
    Service,
    Snapshot,
    SyncDaemon,
    SyncRole,
    Timeouts,
)
from tests.support import netlink_messages as netlink
from tests.support.netlink_messages import Request
from tests.support.puppet import PuppetKernel

WEB, ODD = Service.tcp("11.0.0.1", 80), Service.tcp("11.0.0.2", 80, scheduler="nonesuch")
A, B = Destination("10.0.0.1", 8080), Destination("10.0.0.2", 8080)


class ReloadedKernel(PuppetKernel):
    """Its module is loaded anew by :meth:`reload`: sockets that were open then know the old number."""

    stale = 0

    def reload(self) -> None:
        self.fake.services.clear()
        self.stale = self.opened

    def answer(self, request: Request) -> list[bytes]:
        return [netlink.error(request, ENOENT)] if self.opened <= self.stale else super().answer(request)


@pytest.fixture
def kernel() -> Iterator[ReloadedKernel]:
    puppet = ReloadedKernel()
    yield puppet
    puppet.close()


@pytest.fixture
def backend(kernel: ReloadedKernel) -> Iterator[NetlinkBackend]:
    with kernel.backend() as backend:
        yield backend


CALLS = {
    "read": lambda backend: backend.read(),
    "statistics": lambda backend: backend.statistics(),
    "information": lambda backend: backend.information(),
    "timeouts": lambda backend: backend.timeouts(),
    "set timeouts": lambda backend: backend.set_timeouts(Timeouts(1, 2, 3)),
    "daemons": lambda backend: backend.sync_daemons(),
    "start a daemon": lambda backend: backend.start_sync_daemon(SyncDaemon(SyncRole.MASTER, "eth0")),
    "change": lambda backend: backend.execute(Plan.of([AddService(WEB), AddDestination(WEB, A)])),
    "change one by one": lambda backend: backend.execute(
        Plan.of([AddService(WEB), AddDestination(WEB, A)]), stop_on_error=True
    ),
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_a_call_is_retried_after_a_module_reload(
    kernel: ReloadedKernel, backend: NetlinkBackend, call: Callable[[NetlinkBackend], object]
) -> None:
    kernel.reload()
    first = call(backend)
    assert kernel.opened == 2
    with ReloadedKernel().backend() as fresh:
        assert first == call(fresh)


@pytest.mark.parametrize("stop_on_error", [False, True])
def test_errors_after_a_reload_keep_their_plan_index(
    kernel: ReloadedKernel, backend: NetlinkBackend, stop_on_error: bool
) -> None:
    kernel.reload()
    plan = Plan.of([AddService(WEB), AddDestination(WEB, A), RemoveDestination(WEB, B)])
    assert backend.execute(plan, stop_on_error=stop_on_error) == {2: (ENOENT, "")}
    assert backend.read() == Snapshot.of({WEB: [A]})


def test_an_unknown_scheduler_is_not_taken_for_a_module_that_was_reloaded(
    kernel: ReloadedKernel, backend: NetlinkBackend
) -> None:
    assert backend.execute(Plan.of([AddService(ODD), AddService(WEB)])) == {0: (ENOENT, "")}
    assert kernel.opened == 1


@pytest.mark.parametrize("call", [CALLS["read"], CALLS["change"]])
def test_a_module_that_is_gone_for_good_is_named(kernel: ReloadedKernel, call: Callable[[NetlinkBackend], object]) -> None:
    is_there = True

    def opener(ffi: object, lib: object, out: object) -> int:
        return kernel._open(ffi, lib, out, 5000) if is_there else -EPROTONOSUPPORT

    with NetlinkBackend(opener=opener) as backend:
        kernel.reload()
        is_there = False
        with pytest.raises(IPVSUnavailableError, match="modprobe ip_vs"):
            call(backend)
        is_there = True
        assert call(backend) in ({}, Snapshot())
