"""A machine without a daemon reaches VIPs at ports of a host's own addresses."""

import contextlib
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyminuteman.api.client import DaemonClient
from pyminuteman.doctor.host_ports import check_host_ports
from pyminuteman.host.findings import Severity
from pyminuteman.host.options import HostSettings
from pyminuteman.host.sysctls import read_sysctl, write_sysctl
from tests.support.balanced_host import CONTAINER, FIRST, HOST, LONG_HOLD, OUTSIDE, REFUSED, SECOND, SIZE, VIPS
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.host_with_ports import HostWithPorts, talk
from tests.support.lan import place

pytestmark = pytest.mark.kernel

BOTH = {f"n{FIRST}", f"n{SECOND}"}
WEB = f"tcp://{VIPS[4]}:7000"
versions = pytest.mark.parametrize("version", [4, 6], ids=["ipv4", "ipv6"])


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory, packet_filter: str) -> Iterator[HostWithPorts]:
    # Without checks, nothing but the second chance can keep a client away from a bad backend.
    settings = {"health.check": "", "ipvs.managed": "11.0.0.0/8,fd01::/16", "ipvs.drain_seconds": "1"}
    settings["host.drain_ports"] = "true"
    starter = ("-c", f"{LONG_HOLD}; from tests.support.cluster.warm_starter import main; main()")
    with (
        DaemonCluster(SIZE, tmp_path_factory.mktemp(packet_filter), settings=settings, ipv6=True, starter=starter) as cluster,
        contextlib.ExitStack() as stack,
    ):
        made = HostWithPorts(cluster, stack)
        made.run(HOST, "iptables", "-N", "DOCKER-USER")
        for node in FIRST, SECOND:
            made.serve(node, 4, 7000)
        made.claim(4, 7000, (FIRST, SECOND))
        made.start()
        yield made


@versions
@pytest.mark.iptables
def test_all_clients_reach_the_backends_and_pass_over_a_dead_one(site: HostWithPorts, version: int) -> None:
    port = site.new_port()
    dying, _, _ = (site.serve(node, version, port) for node in (FIRST, SECOND, HOST))
    site.claim(version, port, (FIRST, SECOND))
    at = site.open(f"tcp://{place(VIPS[version], port)}", version)
    for client in OUTSIDE, CONTAINER, HOST:
        assert site.answers(at, client) == BOTH
    assert site.answers((at[0], port)) == {f"n{HOST}"}, "the host keeps its other ports"
    assert at[0] not in site.run(HOST, "ip", "address", "show", "minuteman")
    with site.firewall(HOST, version, f"INPUT -p tcp --dport {at[1]} -j REJECT --reject-with tcp-reset"):
        assert site.answers(at) == {REFUSED}
    site.wait(lambda: site.retries(at))
    dying.close()
    assert site.answers(at) == {f"n{SECOND}"}


@versions
@pytest.mark.iptables
def test_a_datagram_is_answered_from_the_port(site: HostWithPorts, version: int) -> None:
    port = site.new_port()
    with site.socket(FIRST, version, socket.SOCK_DGRAM) as server, site.socket(OUTSIDE, version, socket.SOCK_DGRAM) as client:
        server.bind((site.address(FIRST, version), port))
        site.claim(version, port, (FIRST,), protocol="udp")
        client.connect(at := site.open(f"udp://{place(VIPS[version], port)}", version))
        client.settimeout(1)

        def is_answered() -> bool:
            client.send(b"?")
            server.sendto(b"!", server.recvfrom(9)[1])
            with contextlib.suppress(TimeoutError):  # the daemon deletes the unanswered flows of a new service
                return client.recv(9) == b"!"
            return False

        site.wait(is_answered)
        site.reload({})
        site.wait_gone(at)


@pytest.mark.iptables
def test_a_reload_closes_the_port_and_leaves_nothing(site: HostWithPorts) -> None:
    at = site.open(WEB)
    site.wait(lambda: at[0] in site.run(HOST, "iptables", "-w", "-S", "DOCKER-USER"))
    with site.connect(at) as held:
        assert talk(held) in BOTH
        site.reload({})
        with pytest.raises(ConnectionResetError):
            held.recv(1)
    site.wait_gone(at)
    site.wait(lambda: at[0] not in site.run(HOST, "iptables", "-w", "-S", "DOCKER-USER"))
    site.serve(HOST, 4, at[1])
    assert site.answers(at) == {f"n{HOST}"}


@pytest.mark.iptables
def test_a_restart_keeps_a_port_and_closes_those_that_were_removed_or_taken_meanwhile(site: HostWithPorts) -> None:
    kept, taken = ((site.address(HOST, 4), site.new_port()) for _ in range(2))
    removed = "192.0.2.7", site.new_port()
    site.reload({place(*at): WEB for at in (kept, taken, removed)})
    site.wait(lambda: "does not have that address" in site.problems())
    site.run(HOST, "ip", "address", "add", removed[0], "dev", "eth0")
    site.wait(lambda: site.is_listed(removed))
    with site.connect(kept) as held:
        name = talk(held)
        with site.stopped():
            site.write({str(kept[1]): WEB, str(taken[1]): WEB})
            site.run(HOST, "ip", "address", "del", f"{removed[0]}/32", "dev", "eth0")
            resident = site.serve(HOST, 4, taken[1])
            assert site.answers(kept) == BOTH
        site.wait_gone(removed)
        site.wait_gone(taken)
        assert talk(held) == name
    assert removed[0] not in site.run(HOST, "ip", "address")
    assert site.answers(kept) == BOTH
    assert site.answers(taken) == {f"n{HOST}"}
    assert "another program has that port" in site.problems()
    resident.close()
    site.wait(lambda: site.is_listed(taken))
    assert site.answers(taken) == BOTH


def test_the_port_of_another_machine_is_not_taken_even_if_any_address_can_be_bound(site: HostWithPorts) -> None:
    at = site.address(OUTSIDE, 4), site.new_port()
    site.serve(OUTSIDE, 4, at[1])
    with site.cluster.namespaces.inside(HOST):
        write_sysctl("net.ipv4.ip_nonlocal_bind", "1")
        try:
            site.reload({place(*at): WEB})
            site.wait(lambda: site.is_listed(at) or "does not have that address" in site.problems())
            assert site.answers(at, HOST) == {f"n{OUTSIDE}"}
        finally:
            write_sysctl("net.ipv4.ip_nonlocal_bind", "0")


def test_a_lost_address_is_reported_and_its_port_works_as_soon_as_it_is_back(site: HostWithPorts) -> None:
    at = "192.0.2.8", site.new_port()
    site.run(HOST, "ip", "address", "add", at[0], "dev", "eth0")
    site.reload({place(*at): WEB})
    site.wait(lambda: site.is_listed(at))
    site.run(HOST, "ip", "address", "del", f"{at[0]}/32", "dev", "eth0")
    site.wait(lambda: "no longer has" in site.problems())
    site.run(HOST, "ip", "address", "add", at[0], "dev", "eth0")
    assert site.answers(at, HOST) == BOTH
    site.wait(lambda: "no longer has" not in site.problems())


def test_only_a_listed_backend_gets_a_port_that_is_open(site: HostWithPorts) -> None:
    at = site.open(WEB)
    with pytest.raises(OSError, match="in use"):
        site.serve(HOST, 4, at[1], "0.0.0.0")  # noqa: S104 - as most servers do
    site.claim(4, at[1], (HOST,))
    site.wait(lambda: "listed as a backend" in site.problems())
    site.serve(HOST, 4, at[1])
    site.wait(lambda: site.answers(at) == {f"n{HOST}"})


def test_a_missing_vip_and_a_routed_one_are_reported(site: HostWithPorts) -> None:
    port = site.new_port()
    site.claim(4, port, (FIRST,), 'forward = "route"')
    site.reload({"6000": "udp://wbe@docker:80", "6001": f"tcp://{VIPS[4]}:{port}", "6002": "tcp://11.0.0.11:7000"})
    site.wait(lambda: f"did you mean {WEB}?" in site.problems())
    site.wait(lambda: "no such VIP" in site.problems() and "route or tunnel" in site.problems())
    assert site.answers((site.address(HOST, 4), 6001)) == {REFUSED}
    with site.socket(OUTSIDE, 4, socket.SOCK_DGRAM) as client:
        client.connect((site.address(HOST, 4), 6000))
        with pytest.raises(ConnectionRefusedError):
            talk(client)


def test_forwarding_stays_off_and_is_reported(site: HostWithPorts) -> None:
    settings = HostSettings(ports=(("80", WEB),))
    with site.cluster.namespaces.inside(HOST):
        write_sysctl("net.ipv4.ip_forward", "0")
        try:
            site.open(WEB)
            site.wait(lambda: "ip_forward is 0. Forwarding makes this host a router" in site.problems())
            (finding,) = check_host_ports(settings, None)
            assert finding.severity is Severity.ERROR
            assert "ip_forward" in finding.fix
            assert read_sysctl("net.ipv4.ip_forward") == "0"
        finally:
            write_sysctl("net.ipv4.ip_forward", "1")
        assert [finding.severity for finding in check_host_ports(settings, None)] == [Severity.OK]
    site.wait(lambda: "host.ports" not in site.problems())


def test_operators_see_the_port_and_a_drain_waits_for_its_connections(site: HostWithPorts) -> None:
    at = site.open(WEB)
    assert f"{VIPS[4]},{place(*at)}" in site.minuteman("vips", "list").stdout
    traced = site.minuteman("trace", place(*at))
    assert traced.returncode == 0, traced
    assert f"leads to {WEB}" in traced.stdout

    def active() -> int:
        (vip,) = (vip for vip in site.cluster.ask(HOST, "/v1/backends")["vips"] if vip["vip"] == WEB)
        return sum(row["connections"]["active"] for row in vip["backends"])

    with site.connect(at) as held, DaemonClient(site.cluster.socket(HOST)) as api:
        with site.connect((VIPS[4], 7000)):
            site.wait(lambda: active() == 2)
        assert f'service="{WEB}",local_address="{at[0]}",local_port="{at[1]}"' in api.text("/metrics")
        assert f"tcp://{place(*at)}" in api.text("/")
        backend = place(site.address(int(talk(held)[1:]), 4), 7000)
        waited = site.minuteman("drain", "backend", backend, "--yes", "--wait", "2")
        assert waited.returncode != 0
        assert "connections" in waited.stderr
    assert site.minuteman("drain", "backend", backend, "--yes", "--wait", "30").returncode == 0
    assert site.minuteman("undrain", "backend", backend, "--yes").returncode == 0


@pytest.mark.parametrize(("version", "scheduler"), [(4, "dh"), (6, "rr")])
@pytest.mark.iptables
def test_a_drained_port_refuses_at_once_and_keeps_its_connections(site: HostWithPorts, version: int, scheduler: str) -> None:
    port = site.new_port()
    site.serve(FIRST, version, port)
    site.claim(version, port, (FIRST,), f'scheduler = "{scheduler}"')
    at = site.open(f"tcp://{place(VIPS[version], port)}", version)
    site.wait(lambda: site.retries(at))

    def connected() -> list[str]:
        return [node for drain in site.cluster.ask(HOST, "/v1/drains")["drains"] for node in drain["connected"]]

    def repeated_syns() -> str:
        return site.run(OUTSIDE, "nstat", "-asz", "TcpExtTCPSynRetrans")

    with site.connect(at) as held:
        site.cluster.post(HOST, "/v1/drain", {"node": f"n{HOST}"})
        site.wait(lambda: connected() and not site.retries(at))
        before = repeated_syns()
        for client in CONTAINER, HOST, *[OUTSIDE] * 5:
            assert site.answers(at, client) == {REFUSED}
        assert repeated_syns() == before
        assert site.answers((VIPS[version], port), HOST) == {f"n{FIRST}"}
        assert talk(held) == f"n{FIRST}"
        assert connected()
    site.wait(lambda: not connected())
    site.cluster.post(HOST, "/v1/undrain", {"node": f"n{HOST}"})
    site.wait(lambda: site.answers(at) == {f"n{FIRST}"})


def test_leaving_gives_the_port_back_even_if_a_client_stays(site: HostWithPorts) -> None:
    port = site.new_port()
    site.serve(FIRST, 4, port)
    site.claim(4, port, (FIRST,), 'drain = "10m"')
    at = site.open(f"tcp://{VIPS[4]}:{port}")
    with site.connect(at) as held, site.stopped(signal.SIGUSR2):
        with pytest.raises(ConnectionResetError):
            held.recv(1)
        assert not site.is_listed(at)
        site.serve(HOST, 4, at[1])
        assert site.answers(at) == {f"n{HOST}"}
        assert site.answers((VIPS[4], 7000), HOST) == BOTH


def test_undoing_the_set_up_gives_the_port_of_a_stopped_daemon_back(site: HostWithPorts) -> None:
    at = site.open(WEB)
    with site.stopped():
        undone = site.minuteman("doctor", "--undo", "--config", str(site.cluster.directory(HOST) / "config.toml"))
        assert place(*at) in undone.stderr
        site.serve(HOST, 4, at[1])
        assert site.answers(at) == {f"n{HOST}"}


def test_a_program_opens_a_port(site: HostWithPorts, tmp_path: Path) -> None:
    program = f"""
import trio
from pyminuteman import VIP, Backend, open_node
async def main():
    settings = {{"host": {{"ports": {{"{site.address(SECOND, 4)}:80": "tcp://198.18.0.1:80"}}}}}}
    async with open_node(settings=settings, state_directory="{tmp_path}") as node:
        await node.set_vips([VIP.tcp("198.18.0.1", 80, [Backend("{site.address(SECOND, 4)}", 7000)])])
        print("set", flush=True)
        await trio.sleep_forever()
trio.run(main)
"""
    with site.cluster.namespaces.start(SECOND, [sys.executable, "-c", program], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline()
            assert site.answers((site.address(SECOND, 4), 80)) == {f"n{SECOND}"}
        finally:
            process.kill()
