"""Names in DNS, as the daemon publishes them."""

import re
import socket
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import dns.message
import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.dns_server import server
from pyminuteman.node.tasks.name_server import open_names
from pyminuteman.vips.table.desired import DesiredState, NameRecord
from tests.conftest import ROOT
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS

ADDRESS = "127.0.53.1"
"""Of its own: ports that others take for a moment are no trouble."""
UNBOUND = """
server:
    interface: {address}@{at}
    access-control: 127.0.0.0/8 allow
    username: ""
    chroot: ""
    directory: {directory}
    pidfile: {directory}/pid
    use-syslog: no
    do-not-query-localhost: no
    module-config: "validator iterator"
    trust-anchor: ". DS 20326 8 2 E06D44B80B8F1D39A95C0B0D7C65D08458E880409BBC683457104237C7F8EC8D"
    use-caps-for-id: yes
    qname-minimisation: yes
    {exempted}
forward-zone:
    name: "l4lb.minuteman.internal"
    forward-addr: {address}@{port}
forward-zone: # nothing leaves this host
    name: "."
    forward-addr: {address}@1
remote-control:
    control-enable: no
"""


async def _asked(name: str, port: int, seconds: float = PATIENCE_SECONDS) -> list[str]:
    """Addresses of a name; none when there is no answer in time."""
    with trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client, trio.move_on_after(seconds):
        await client.sendto(dns.message.make_query(name, "A").to_wire(), (ADDRESS, port))
        answer = dns.message.from_wire(await client.recv(2000))
        return [str(row) for rows in answer.answer for row in rows]
    return []


@pytest.mark.trio
async def test_an_overlong_dns_name_is_reported_once_and_blocks_no_other() -> None:
    told: list[tuple[str, str]] = []

    def emit(kind: str, text: str, _data: Mapping[str, Any]) -> None:
        told.append((kind, text))

    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as free:
        free.bind((ADDRESS, 0))
        port = free.getsockname()[1]
    long = ".".join(["x" * 60] * 4)
    async with open_names(Endpoint(ADDRESS, port), "l4lb.example", emit) as names:
        for _ in range(2):
            names.publish(DesiredState(names={"foo.marathon": NameRecord(("11.0.0.1",)), long: NameRecord(("11.0.0.2",))}))
        assert await _asked("foo.marathon.l4lb.example", port) == ["11.0.0.1"]
        counted = names.metrics()
        assert (counted["queries_noerror_total"], counted["queries_nxdomain_total"], counted["datagrams_total"]) == (1, 0, 1)
        assert told == [("refused", f"{long}.l4lb.example is too long for a DNS name, so it cannot be resolved")]
        names.publish(DesiredState())
        names.publish(DesiredState(names={long: NameRecord(("11.0.0.2",))}))
        assert len(told) == 2


@pytest.mark.trio
async def test_names_are_in_the_zone_that_every_daemon_has_and_in_the_configured_one() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as free:
        free.bind((ADDRESS, 0))
        port = free.getsockname()[1]
    async with open_names(Endpoint(ADDRESS, port), "l4lb.minuteman", lambda *_: None) as names:
        names.publish(DesiredState(names={"foo.marathon": NameRecord(("11.0.0.1",))}))
        for zone in ("l4lb.minuteman.internal", "l4lb.minuteman"):
            assert await _asked(f"foo.marathon.{zone}", port) == ["11.0.0.1"]


@pytest.mark.trio
async def test_an_address_that_is_not_there_yet_is_retried_without_blocking(monkeypatch: pytest.MonkeyPatch) -> None:
    bind = server._bind
    monkeypatch.setattr(server, "_bind", lambda place, held: bind(Endpoint("192.0.2.153", place.port), held))
    told: list[tuple[str, str]] = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind((ADDRESS, 0))
        port = other.getsockname()[1]
        async with open_names(
            Endpoint(ADDRESS, port), "l4lb.example", lambda kind, text, _: told.append((kind, text))
        ) as names:
            names.publish(DesiredState(names={"foo": NameRecord(("11.0.0.1",))}))
            assert [kind for kind, _ in told] == ["host"]
            assert "Cannot assign requested address" in told[0][1]
            assert told[0][1].startswith(f"DNS queries are not answered yet: names.dns_bind: 192.0.2.153:{port} ")
            monkeypatch.undo()
            other.close()
            with trio.fail_after(PATIENCE_SECONDS):
                while True:
                    with trio.move_on_after(0.5):
                        assert await _asked("foo.l4lb.example", port) == ["11.0.0.1"]
                        break
            assert len(told) == 1


@pytest.mark.trio
@pytest.mark.servers
async def test_a_resolver_that_forwards_the_zone_and_validates_has_the_names(tmp_path: Path) -> None:
    """unbound, with the line that docs/names.md gives for it."""
    with ExitStack() as stack:
        ours, resolver = (stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) for _ in range(2))
        for sock in (ours, resolver):
            sock.bind((ADDRESS, 0))
        port, at = ours.getsockname()[1], resolver.getsockname()[1]
    (exempted,) = re.findall(r'`(domain-insecure: "[^"]+")` in unbound', (ROOT / "docs/names.md").read_text())
    config = tmp_path / "unbound.conf"
    config.write_text(UNBOUND.format(address=ADDRESS, at=at, port=port, exempted=exempted, directory=tmp_path))
    async with open_names(Endpoint(ADDRESS, port), "l4lb.minuteman.internal", lambda *_: None) as names:
        names.publish(DesiredState(names={"foo.marathon": NameRecord(("11.0.0.1",))}))
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(trio.run_process, [tool("unbound"), "-d", "-c", config], stderr=subprocess.DEVNULL))
            with trio.fail_after(PATIENCE_SECONDS):
                while not (found := await _asked("foo.marathon.l4lb.minuteman.internal", at, seconds=1)):
                    pass
            nursery.cancel_scope.cancel()
    assert found == ["11.0.0.1"]
