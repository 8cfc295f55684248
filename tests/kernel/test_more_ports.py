"""VIPs with several ports on one host. test_every_path.py has their paths, and docs/test_several_ports.py real servers."""

import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from pyminuteman.ipvs.port_groups import groups_in
from tests.support.lan import Greeter, Lan

pytestmark = [pytest.mark.kernel, pytest.mark.iptables]

FIRST, FURTHER, IDLE, OTHER = 21, 30005, 30006, 5432
SOURCES = [f"203.0.113.{number}" for number in range(20, 60)]
RANGE = 'more_ports = ["30000-30099"]'


class Site:
    """One node with a floating address, and two servers that listen at all of these ports but the idle one."""

    def __init__(self, lan: Lan, stack: ExitStack) -> None:
        self.lan, self._stack, self._unused = lan, stack, iter(SOURCES)
        lan.ip("far", *(f"address add {source}/24 dev wan" for source in SOURCES))
        with lan.inside("servers"):
            self.servers = {
                (address, port): stack.enter_context(closing(Greeter(f"{address}:{port}", address, port)))
                for address in lan.backends
                for port in (FIRST, FURTHER, OTHER)
            }
        lan.configure(0, f'host.floating = ["{lan.floating}"]')

    def vip(self, *settings: str, port: int = FIRST) -> str:
        return "\n".join(
            ["[[vip]]", f'listen = "tcp://{self.lan.floating}:{port}"', f"backend = {self.lan.backends}", *settings, ""]
        )

    def start(self, vips: str) -> None:
        self.lan.say(vips)
        self.lan.cluster.start([0])
        self.lan.until(lambda: self.lan.status(0)["floating"][0]["holder"] and self.server_of(SOURCES[-1]), "it is served")

    def connect(self, source: str, port: int = FIRST) -> tuple[socket.socket, str]:
        """A connection that stays open, and its server's address."""
        with self.lan.inside("far"):
            end = self._stack.enter_context(socket.create_connection((self.lan.floating, port), 5, (source, 0)))
        address, _, reached = end.recv(99).decode().split()[0].partition(":")
        assert int(reached) == port
        return end, address

    def server_of(self, source: str, port: int = FIRST) -> str:
        with suppress(OSError):
            end, server = self.connect(source, port)
            end.close()
            return server
        return ""

    def new_client(self) -> str:
        return next(self._unused)

    def sessions(self) -> dict[str, tuple[str, socket.socket]]:
        """For each server, a client and its open connection."""
        found: dict[str, tuple[str, socket.socket]] = {}
        while len(found) < len(self.lan.backends):
            end, server = self.connect(source := self.new_client())
            if found.setdefault(server, (source, end))[1] is not end:
                end.close()
        return found

    def ranges(self) -> dict[int, tuple]:
        with self.lan.cluster.table(0) as table:
            return {key.port: group.ranges for key, group in groups_in(table.snapshot()).items()}

    def problems(self) -> list[str]:
        return [problem["text"] for problem in self.lan.status(0)["problems"] if "nftables:" not in problem["text"]]

    def command(self, words: str) -> str:
        return self.lan.run(0, f"{sys.executable} -m pyminuteman {words}")

    def order(self, words: str) -> str:
        return self.command(f"{words} --socket {self.lan.cluster.socket(0)}")


@pytest.fixture
def site(tmp_path: Path, packet_filter: str) -> Iterator[Site]:  # noqa: ARG001 - it chooses the host's tools
    with Lan(tmp_path, 1) as lan, ExitStack() as stack:
        yield Site(lan, stack)


def is_alive(end: socket.socket) -> bool:
    with suppress(OSError):
        end.sendall(b"?")
        return end.recv(1) == b"?"
    return False


def test_a_sticky_vip_at_port_21_leads_only_there_until_it_gets_more_ports(site: Site) -> None:
    lan, sticky = site.lan, "persistence = { timeout = 300 }"
    site.start(site.vip(sticky))
    servers = {source: site.server_of(source) for source in SOURCES[:12]}
    assert set(servers.values()) == set(lan.backends)
    for source, server in servers.items():
        assert [site.server_of(source, port) for port in (FIRST, FURTHER, OTHER, 20)] == [server, "", "", ""]
    assert "more_ports" in str(site.problems())

    lan.say(site.vip(sticky, RANGE))
    lan.until(lambda: site.server_of(SOURCES[-1], FURTHER), "the range works")
    sessions = site.sessions()
    assert all(site.server_of(source, FURTHER) == server for server, (source, _) in sessions.items())
    assert (site.server_of(SOURCES[0], OTHER), site.problems()) == ("", [])

    lan.say(site.vip())
    lan.until(lambda: not site.server_of(SOURCES[0], FURTHER), "the range is closed")
    time.sleep(70)  # an audit
    for _, end in sessions.values():
        assert is_alive(end)
        end.close()
    lan.say(site.vip(port=OTHER))
    lan.until(lambda: not site.ranges(), "the twin has gone with its VIP")


@pytest.mark.parametrize("scheduler", ["wlc", "rr"])
def test_a_drain_keeps_sessions_and_a_cut_ends_them_at_all_ports(site: Site, scheduler: str) -> None:
    site.start(site.vip(RANGE, f'scheduler = "{scheduler}"'))
    drained, other = site.lan.backends
    source, control = site.sessions()[drained]
    site.order(f"drain backend {drained}:{FIRST}")
    site.lan.until(
        lambda: "-x 1" in site.command("ipvs export --with-thresholds").partition(f"{drained}:0 ")[2][:40], "it drains"
    )
    assert {site.connect(site.new_client())[1] for _ in range(12)} == {other}
    data, server = site.connect(source, FURTHER)
    assert server == drained

    control.close()
    with pytest.raises(Exception, match="connection"):
        site.order(f"drain backend {drained}:{FIRST} --wait 3s")
    site.order(f"drain backend {drained}:{FIRST} --cut --wait 30s")
    with pytest.raises(ConnectionResetError):
        data.recv(1)
    assert site.server_of(source, FURTHER) == other


def test_a_drained_server_loses_its_clients_with_their_last_connection(site: Site) -> None:
    site.start(site.vip(RANGE))
    drained, other = site.lan.backends
    source, control = site.sessions()[drained]
    site.order(f"drain backend {drained}:{FIRST}")
    control.close()
    site.order(f"drain backend {drained}:{FIRST} --wait 30s")
    time.sleep(2)
    assert site.server_of(source) == other


def test_only_the_first_port_says_whether_a_server_works(site: Site) -> None:
    site.start(site.vip(RANGE))
    stopped, other = site.lan.backends
    source, _ = site.sessions()[stopped]
    assert {site.server_of(source, port) for port in range(IDLE, IDLE + 30)} == {""}
    time.sleep(25)
    (vip,) = site.lan.cluster.ask(0, "/v1/backends")["vips"]
    assert [(row["state"], row["connections"]["active"]) for row in vip["backends"]] == 2 * [("in", 1)]
    assert (site.problems(), site.server_of(source, FURTHER)) == ([], stopped)
    assert f":{FURTHER} -> " in site.order(f"trace tcp://{site.lan.floating}:{FURTHER}")

    site.servers[stopped, FIRST].close()
    assert [site.server_of(source, port) for port in (FIRST, FURTHER)] == [other, other]


def test_the_ports_return_after_a_flush_of_the_firewall_or_the_table(site: Site, packet_filter: str) -> None:
    site.start(site.vip(RANGE))
    flush = "nft flush ruleset" if packet_filter == "nft" else "iptables -t nat -F; iptables -F"
    for fault in (flush, "ipvsadm -C"):
        site.lan.run(0, fault)
        assert site.server_of(SOURCES[0], OTHER) == ""
        site.lan.until(lambda: site.server_of(SOURCES[0], FURTHER), "the range works again")


def test_of_two_vips_with_one_port_the_working_one_keeps_it(site: Site) -> None:
    lan, ranged, whole = site.lan, site.vip(RANGE), ((FIRST, FIRST), (30000, 30099))
    site.start(ranged)
    lan.say(ranged + site.vip(port=FURTHER))
    lan.until(lambda: f":{FURTHER} both have port {FURTHER}" in str(site.problems()), "the conflict is named")
    lan.stop(0)
    site.start(ranged + site.vip(port=FURTHER) + site.vip(port=OTHER))
    lan.say(site.vip('more_ports = ["5000-5999", "30000-30099"]') + site.vip(port=OTHER))
    around = {FIRST: (whole[0], (5000, OTHER - 1), (OTHER + 1, 5999), whole[1])}
    lan.until(lambda: site.ranges() == around, "the range leaves out the port of the other VIP")
    lan.say(site.vip('more_ports = ["5000-5999"]'))
    lan.until(lambda: site.ranges() == {FIRST: (whole[0], (5000, 5999))} and not site.problems(), "it gets that port")


@pytest.mark.parametrize("watches", [False, True], ids=["once", "watch"])
def test_vips_apply_needs_no_daemon_for_them(site: Site, packet_filter: str, tmp_path: Path, watches: bool) -> None:
    lan, file = site.lan, tmp_path / "applied.toml"
    lan.ip(0, "link add minuteman type dummy", f"address add {lan.floating}/32 dev minuteman")
    site.command(f"doctor --fix --state-directory {tmp_path} || true")
    apply = f"vips apply --source file:{file} --scope {lan.floating}/32 --yes"
    file.write_text(site.vip(RANGE))
    if watches:
        lan.cluster.namespaces.start(0, [sys.executable, "-m", "pyminuteman", *apply.split(), "--watch"])
    else:
        site.command(apply)
    lan.until(lambda: site.server_of(SOURCES[-1], FURTHER), f"the range works with {packet_filter}")
    for server, (source, end) in site.sessions().items():
        assert site.server_of(source, FURTHER) == server
        end.close()
    file.write_text(site.vip(port=OTHER))
    if not watches:
        site.command(apply)
    lan.until(lambda: not site.ranges() and "3000" not in lan.run(0, "nft list ruleset || iptables-save"), "nothing is left")
