"""A reconciler and the host's set-up on a real kernel, while another program holds iptables' lock."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.host import tools
from pyminuteman.host.journal import Journal
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.ipvs import IPVSTable
from pyminuteman.vips.model import VIP, Backend, VIPKey
from tests.support.controller.desired_states import state
from tests.support.host_namespaces import Greeter, greeting
from tests.support.kernel import ip, ipvsadm
from tests.support.waiting import until_async

pytestmark = pytest.mark.kernel

LOCK = Path("/run/xtables.lock")


@contextmanager
def locked() -> Iterator[None]:
    with LOCK.open("ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


@pytest.fixture
def _endless_wait_for_the_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise iptables gives up after seconds, and a reconciler that waited for it would only be late."""

    def run(command: list[str], **options: Any) -> tools.Answer:
        if "-w" in command:
            command[command.index("-w") + 1] = "3600"
        return tools.run(command, **options)

    monkeypatch.setattr(tools, "TIMEOUT_SECONDS", 3600.0)
    monkeypatch.setattr("pyminuteman.host.filter.tool.run", run)


@pytest.mark.usefixtures("_endless_wait_for_the_lock")
@pytest.mark.trio
@pytest.mark.usefixtures("iptables_legacy")
async def test_ipvs_does_not_wait_for_a_busy_packet_filter_and_no_connection_ends_at_the_host(tmp_path: Path) -> None:
    ip("link set lo up", "addr add 10.1.0.1/32 dev lo", "addr add 10.1.0.2/32 dev lo")
    here = f"/proc/{os.getpid()}/ns/net"
    setup = HostSetup(HostSettings(masquerade="iptables"), netns=here, journal=Journal(tmp_path))
    setup.set_up()
    one = Reconciler(
        "",
        open_table=lambda scope, drain: IPVSTable(scope=scope, drain=drain, netns=here),
        ledger=Ledger(tmp_path / "ledger.json"),
        options=ReconcilerOptions(managed=("11.0.0.0/8",), drain_seconds=0, audit_seconds=3600.0, max_loss_percent=100.0),
        emit=lambda *_: None,
        host=setup,
    )

    def vip(*backends: int, host: str = "11.0.0.1") -> VIP:
        return VIP(VIPKey.tcp(host, 80), tuple(Backend(f"10.1.0.{number}", 8080) for number in backends))

    greet = partial(greeting, "11.0.0.1", 80)  # in this thread: a worker may be left over from a test in another namespace
    with ExitStack() as stack:
        stack.enter_context(Greeter("::", 80, b"host"))
        for number in (1, 2):
            stack.enter_context(Greeter(f"10.1.0.{number}", 8080, b"backend"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one.run)
            one.want(state(vip(1, 2)))
            await one.wait_in_effect()
            assert greet() == "backend"
            with locked():
                one.want(state(vip(1), vip(2, host="11.0.0.2")))  # the host is busy with this one from now on
                await until_async(
                    lambda: "-a -t 11.0.0.2:80 -r 10.1.0.2:8080" in (rules := ipvsadm("-Sn")) and rules.count("-a") == 2
                )
                assert greet() == "backend"
                one.want(state(vip(2, host="11.0.0.2")))
                await until_async(lambda: "10.1.0.1:8080" not in ipvsadm("-Sn"))
                assert {greet() for _ in range(5)} == {"ConnectionRefusedError"}, "its address is still there"
            await until_async(lambda: "11.0.0.1" not in ipvsadm("-Sn"))
            assert setup.addresses is not None
            assert setup.addresses.present() == {"11.0.0.2"}
            assert greeting("11.0.0.2", 80) == "backend"
            nursery.cancel_scope.cancel()
