"""Changes the host's network under a VIP's clients. A direct connection beside each of them is the judge.

Where that one works, the VIP's connection works within seconds and has the same source. Otherwise it is in :data:`LIMITS`.
To add a row, see :class:`~tests.support.sites.every_change.Change`.
"""

import re
import signal
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from pyminuteman.host.tools import find
from tests.support.lan import DEVICE
from tests.support.sites.every_change import HOST, Change, Kind, Lane, Site, answers
from tests.support.sites.kept_clients import TwoNodes, assert_echo, two_nodes

_FOLLOW_SECONDS = 4.5
"""Open UDP flows move after 3 s."""
_LOOKS = 3


def _save_rules(site: Site) -> list[tuple[list[str], str, str]]:
    """For each tool, the command that loads rules, the input that removes all, and the present rules."""
    if find("nft"):
        return [(["nft", "-f", "/proc/self/fd/0"], "flush ruleset\n", site.run("nft", "list", "ruleset"))]
    nothing = "".join(f"*{table}\nCOMMIT\n" for table in ("nat", "filter", "mangle"))
    return [([f"{tool}-restore", "-w"], nothing, site.run(f"{tool}-save")) for tool in ("iptables", "ip6tables")]


@contextmanager
def reloaded_firewall(site: Site) -> Iterator[None]:
    """The rules were saved before the lines, and are loaded after them."""
    saved = _save_rules(site)
    yield
    time.sleep(2)
    for command, nothing, rules in saved:
        site.run(*command, text=nothing + rules if command[0] == "nft" else rules)


@contextmanager
def flushed_firewall(site: Site) -> Iterator[None]:
    yield
    for command, nothing, _ in _save_rules(site):
        site.run(*command, text=nothing)


@contextmanager
def new_modem(site: Site) -> Iterator[None]:
    site.run("ip", "-batch", "-", text="link add ppp0 up type dummy\naddress add 10.7.0.1 peer 0.0.0.0/32 dev ppp0\n")
    yield


LAN = "route add {net} via {via_a}"
RACK = "route add {net} via {via_a} src {lo1}"
NEW_SRC = "route replace {net} via {via_a} src {lo2}"
IN_TABLE = "route add {all} via {via_a} src {lo2} table {table}"
RULE = "to {net} lookup {table}"
OBJECTS = "nexthop add id {nh1} via {via_a} dev {a}; nexthop add id {nh2} via {via_b} dev {b}"
TUNNEL = "route add {net} dev {ta} metric 1"
TWO_TUNNELS = TUNNEL + "; route add {net} dev {tb} metric 2"
NEW_TUNNEL = "link delete {ta}; link add {ta} {tunnel_a}"
CHANGES = [
    Change("route-moves", LAN, "route replace {net} via {via_b}"),
    Change("route-with-src-moves", RACK, "route replace {net} via {via_b} src {lo1}"),
    Change("narrower-route-comes", RACK, "route add {half} via {via_a} src {lo2}"),
    Change("other-route-comes", "route add {net} nexthop via {via_ta} nexthop via {via_tb}", "route add {other} dev {ta}"),
    Change("src-comes", LAN, NEW_SRC),
    Change("src-changes", RACK, NEW_SRC),
    Change("src-goes", RACK, "route replace {net} via {via_a}"),
    Change("src-changes-without-descriptors", RACK, NEW_SRC, Site.without_descriptors),
    Change("rule-comes", f"{RACK}; {IN_TABLE}", f"rule add {RULE}"),
    Change("rule-goes", f"{RACK}; {IN_TABLE}; rule add {RULE}", f"rule delete {RULE}"),
    Change("rule-gets-a-route", f"{RACK}; rule add {RULE}", IN_TABLE),
    Change("rule-gets-an-exception", f"{RACK}; {IN_TABLE}; rule add {RULE}", "route add throw {half} table {table}"),
    Change("rule-by-mark-comes", f"{RACK}; {IN_TABLE}", f"rule add fwmark 7 {RULE}"),
    Change("rule-by-port-comes", f"{RACK}; {IN_TABLE}", f"rule add dport 2000-4999 {RULE}"),
    Change("nexthop-changes", OBJECTS + "; route add {net} nhid {nh1} src {lo1}",
           "nexthop replace id {nh1} via {via_b} dev {b}"),
    Change("nexthop-goes", OBJECTS + "; nexthop add id {nh3} group {nh1}/{nh2}; route add {net} nhid {nh3} src {lo1}",
           "nexthop delete id {nh1}"),
    Change("address-changes", LAN, "address add {new_a}/{bits} dev {a}; address delete {on_a}/{bits} dev {a}"),
    Change("further-address-leaves", "address add {far} dev {a}; route add {net} via {via_a} src {far}",
           "route replace {net} via {via_a}; address delete {far} dev {a}"),
    Change("address-on-lo-leaves", RACK, "route replace {net} via {via_a}; address delete {lo1} dev lo"),
    Change("uplink-is-renamed", RACK, "link set {a} name new{a}"),
    Change("uplink-gives-way", RACK + " metric 1; route add {net} via {via_b} src {lo2} metric 2", "link set {a} down"),
    Change("one-uplink-fails", "route add {net} src {lo1} nexthop via {via_a} nexthop via {via_b}", "link set {a} down"),
    Change("link-restarts", LAN, f"link set {{a}} down; link set {{a}} up; {LAN}"),
    Change("tunnel-restarts", TUNNEL, NEW_TUNNEL + "; address add {on_ta}/{bits} dev {ta}; " + TUNNEL),
    Change("tunnel-gets-another-address", TUNNEL, NEW_TUNNEL + "; address add {new_ta}/{bits} dev {ta}; " + TUNNEL),
    Change("tunnel-gives-way", TWO_TUNNELS, "link set {ta} down"),
    Change("tunnel-loses-its-route", TWO_TUNNELS, "route delete {net} dev {ta} metric 1"),
    Change("firewall-loads-older-rules", RACK, NEW_SRC, reloaded_firewall, is_global=True),
    Change("modem-comes", RACK, "", new_modem, is_global=True),
    Change("firewall-is-flushed", RACK, "", flushed_firewall, is_global=True),
]  # fmt: skip
KEEPERS = ("daemon", "watch", "stopped", "killed")


class Fault(NamedTuple):
    """A connection through a VIP that does worse than the direct one.

    Attributes:
        age: "new", "open", or "waiting" for an open one on which the server speaks first.
        harm: It "fails", has another "source", or has another "backend" than before.
    """

    change: str
    keeper: str
    tool: str
    client: str
    protocol: str
    version: str
    age: str
    harm: str


class Limit(NamedTuple):
    """Faults that remain, and the words of the manual that say so. ``cells`` has the values that such a fault has."""

    page: str
    words: str
    cells: Mapping[str, str]

    def covers(self, row: Mapping[str, str]) -> bool:
        return all(row[column] in values.split() for column, values in self.cells.items() if column in row)


_PAGE = "internals/host-setup.md"
_ALONE = {"keeper": "stopped killed"}
LIMITS = [
    Limit(_PAGE, "Rules by mark, user, source, protocol or port do not count",
          {"change": "rule-by-port-comes", "harm": "source"}),
    Limit(_PAGE, "A masqueraded TCP connection ends when its route moves to another device",
          {"change": "route-moves", "age": "open", "protocol": "tcp"}),
    Limit(_PAGE, "after its device has restarted, the server is not heard until the client has spoken",
          {"change": "link-restarts", "age": "open waiting"}),
    Limit(_PAGE, "That of a connected socket, or of a client elsewhere, keeps its source", {
        "client": "container", "age": "open", "protocol": "udp", "harm": "source",
        "change": """narrower-route-comes src-comes src-changes src-goes src-changes-without-descriptors rule-comes rule-goes
            rule-gets-a-route rule-gets-an-exception firewall-loads-older-rules""", "keeper": "daemon watch"}),
    Limit(_PAGE, "a changed route, rule or device name can leave connections with another source", _ALONE | {
        "harm": "source",
        "change": """route-with-src-moves narrower-route-comes src-comes src-changes src-goes src-changes-without-descriptors
            rule-comes rule-goes rule-gets-a-route rule-gets-an-exception nexthop-changes uplink-is-renamed
            firewall-loads-older-rules"""}),
    Limit(_PAGE, "an open UDP flow keeps its fixed source", _ALONE | {
        "age": "open", "protocol": "udp",
        "change": """further-address-leaves address-on-lo-leaves uplink-gives-way tunnel-gets-another-address tunnel-gives-way
            tunnel-loses-its-route"""}),
    Limit(_PAGE, "nothing restores rules that a firewall has flushed", _ALONE | {"change": "firewall-is-flushed"}),
    Limit(_PAGE, "a fixed source that leaves the host then fails its connections",
          {"tool": "iptables", "keeper": "stopped", "change": "address-on-lo-leaves further-address-leaves"}),
    Limit(_PAGE, "After a kill, that holds for a tunnel's address too", {
        "tool": "iptables", "keeper": "killed",
        "change": "address-on-lo-leaves further-address-leaves tunnel-gets-another-address"}),
]  # fmt: skip


def is_limit(fault: Fault) -> bool:
    return any(limit.covers(fault._asdict()) for limit in LIMITS)


def works(answer: str) -> bool:
    return answer.isdigit() or bool(re.fullmatch(r"[\d.]+|[\da-f]*:[\da-f:]+", answer))


class Trial:
    """Some changes that are made together, and the connections that were open before."""

    def __init__(self, site: Site, lanes: Sequence[Lane], keeper: str, tool: str) -> None:
        self._site, self._lanes, self._keeper, self._tool = site, lanes, keeper, tool
        self._open = site.connect(lanes)
        self._sources = answers(self._open, b"@")
        self._backends = answers(self._open, b"?")
        self.faults = list(self._compare("before", self._sources))
        time.sleep(0.5)  # a late acknowledgement would renew an entry of conntrack that the change has removed

    def _fault(self, kind: Kind, age: str, harm: str) -> Fault:
        return Fault(kind.lane.change.name, self._keeper, self._tool, kind.client, kind.protocol, str(kind.version), age, harm)

    def _compare(self, age: str, sources: Mapping[Kind, str]) -> Iterator[Fault]:
        for kind, source in sources.items():
            direct = sources[kind.judge]
            assert works(direct) or age == "open", f"{self._fault(kind.judge, age, direct)}: this row judges nothing"
            if works(direct) and source != direct and not self._has_several_sources(kind, source):
                yield self._fault(kind, age, "source" if works(source) else "fails")

    @staticmethod
    def _has_several_sources(kind: Kind, source: str) -> bool:
        """A route with several ways and no ``src`` gives direct connections different sources too."""
        before = kind.lane.change.before
        return works(source) and "nexthop via" in before and " src " not in before

    def judge(self) -> None:
        """Call it just after the changes."""
        time.sleep(_FOLLOW_SECONDS)
        for _ in range(_LOOKS):
            new = self._site.connect(self._lanes)
            faults = list(self._compare("new", answers(new, b"@")))
            _close(new)
            if all(map(is_limit, faults)):
                break
            time.sleep(_FOLLOW_SECONDS)
        self.faults += faults
        self._judge_open()
        _close(self._open)

    def _judge_open(self) -> None:
        self._site.speak_first(self._lanes)  # a client that spoke first would hide the loss of its entry in conntrack
        heard = answers(self._open, b"")
        sources = answers(self._open, b"@")
        for _ in range(_LOOKS - 1):
            if all(is_limit(fault) for fault in self._compare("open", sources) if fault.protocol == "udp"):
                break
            time.sleep(_FOLLOW_SECONDS)
            sources |= answers({kind: end for kind, end in self._open.items() if kind.protocol == "udp"}, b"@")
        self.faults += self._compare("open", sources)
        backends = answers({kind: end for kind, end in self._open.items() if works(sources[kind])}, b"?")
        for kind, backend in backends.items():
            has_same_source = sources[kind.judge] == self._sources[kind.judge]
            if has_same_source and works(heard[kind.judge]) and not works(heard[kind]):
                self.faults.append(self._fault(kind, "waiting", "fails"))
            if backend != self._backends[kind]:
                self.faults.append(self._fault(kind, "open", "backend"))


def _close(ends: Mapping[Kind, socket.socket]) -> None:
    for end in ends.values():
        end.close()


def describe(faults: Sequence[Fault]) -> str:
    lines: dict[str, list[str]] = {}
    for fault in faults:
        line = f"{fault.change}: {fault.age} {fault.protocol}, {fault.harm}"
        lines.setdefault(line, []).append(f"{fault.client}/IPv{fault.version}")
    return "\n".join(f"{line} ({' '.join(clients)})" for line, clients in lines.items())


@pytest.mark.kernel
@pytest.mark.iptables
@pytest.mark.parametrize("keeper", KEEPERS)
def test_a_vip_follows_each_change_or_that_is_a_limit(keeper: str, packet_filter: str, tmp_path: Path) -> None:
    ending = {"stopped": signal.SIGTERM, "killed": signal.SIGKILL}.get(keeper)
    faults: list[Fault] = []
    with ExitStack() as stack:
        site = Site(CHANGES, tmp_path, stack)
        site.start_watch() if keeper == "watch" else site.start_daemon()
        time.sleep(_FOLLOW_SECONDS)
        # One change could make a running process notice another. Without one, they can be made at once.
        together = [lane for lane in site.lanes if ending and not lane.change.is_global]
        for lanes in filter(None, [together, *([lane] for lane in site.lanes if lane not in together)]):
            trial = Trial(site, lanes, keeper, packet_filter)
            if ending and lanes is together:
                site.end(ending)
            site.change(lanes)
            trial.judge()
            faults += trial.faults
            assert ending or HOST in site.cluster.running, lanes[0].change.name
        assert not (wrong := [fault for fault in faults if not is_limit(fault)]), describe(wrong)
        if keeper == "daemon":
            problems = site.cluster.ask(HOST, "/v1/status")["problems"]
            assert [problem["text"] for problem in problems if not problem["text"].startswith("nftables:")] == []

    for limit in LIMITS:
        if limit.covers({"keeper": keeper, "tool": packet_filter}):
            met = {fault.change for fault in faults if limit.covers(fault._asdict())}
            assert met >= set(limit.cells["change"].split()), f"{limit.words}: only {met} are a limit"


@pytest.mark.kernel
def test_a_connected_udp_socket_keeps_a_source_that_still_works(tmp_path):
    with ExitStack() as stack:
        site = Site([Change("src-changes", RACK, NEW_SRC)], tmp_path, stack)
        site.start_daemon()
        ends = {kind: end for kind, end in site.connect(site.lanes).items() if kind.protocol == "udp"}
        for end in ends.values():
            end.connect(end.target)
        before = answers(ends, b"@")
        site.change(site.lanes)
        time.sleep(2 * _FOLLOW_SECONDS)
        assert all(map(works, before.values()))
        assert answers(ends, b"@") == before


@pytest.mark.parametrize("limit", LIMITS, ids=lambda limit: limit.words[:40])
def test_the_manual_states_each_limit(limit: Limit) -> None:
    text = (Path(__file__).parents[2] / "docs" / limit.page).read_text()
    assert limit.words in re.sub(r"\s+", " ", text)


# Behind a floating address, where the server's host sends the replies back


HostChange = Callable[[TwoNodes, int], AbstractContextManager[None]]


def daemon_ends(number: int) -> HostChange:
    @contextmanager
    def change(site: TwoNodes, node: int) -> Iterator[None]:
        site.lan.stop(node, number)
        time.sleep(15)
        try:
            yield
        finally:
            site.lan.cluster.start([node])

    return change


@contextmanager
def daemon_restarts(site: TwoNodes, node: int) -> Iterator[None]:
    site.lan.stop(node)
    site.lan.cluster.start([node])
    yield


@contextmanager
def firewall_reloads(site: TwoNodes, node: int) -> Iterator[None]:
    saved = site.lan.cluster.directory(node) / "saved.nft"
    site.lan.run(node, f"nft list ruleset > {saved}; nft flush ruleset; nft -f {saved}; nft flush ruleset")
    yield


@contextmanager
def vpn_comes(site: TwoNodes, node: int) -> Iterator[None]:
    """With the rules of wg-quick. A strict filter would drop all outside clients of a host whose default route is a tunnel."""
    lan, rules = site.lan, ("not fwmark 51820 table 51820", "table main suppress_prefixlength 0")
    loose, strict = (f"sysctl -w net.ipv4.conf.all.rp_filter={value}" for value in (0, 1))
    up = [loose, f"{site.ip} route replace blackhole default table 51820", *(f"{site.ip} rule add {rule}" for rule in rules)]
    with lan.changed(node, "; ".join(up), "; ".join([strict, *(f"{site.ip} rule del {rule}" for rule in rules)])):
        lan.until(lambda: "fwmark 0x80000000" in lan.run(node, f"{site.ip} rule").splitlines()[1], "our rules lead")
        yield


def _forget_neighbours(site: TwoNodes) -> None:
    for host in ("router", "near", "servers", *site.lan.nodes):
        site.lan.ip(host, "neighbour flush all")


@contextmanager
def mac_changes(site: TwoNodes, node: int) -> Iterator[None]:
    site.lan.ip(node, f"link set {DEVICE} address {site.lan.new_mac(node)}")
    _forget_neighbours(site)
    yield


def lan_moves_to(kind: str) -> HostChange:
    @contextmanager
    def change(site: TwoNodes, node: int) -> Iterator[None]:
        lan = site.lan
        if lan.run(node, f"ip link add upper type {kind} 2>/dev/null || echo none"):
            pytest.skip(f"this kernel has no {kind}")
        enslave = f"address flush dev {DEVICE}", f"link set {DEVICE} down", f"link set {DEVICE} master upper"
        lan.ip(node, *enslave, f"link set {DEVICE} up", *lan.attachment(node, "upper"))
        _forget_neighbours(site)
        try:
            lan.until(lambda: "dev upper" in lan.run(node, f"{site.ip} route show table 7701"), "the way back has followed")
            yield
        finally:
            lan.ip(node, "link delete upper", *lan.attachment(node))
            _forget_neighbours(site)
            lan.until(lambda: f"dev {DEVICE}" in lan.run(node, f"{site.ip} route show table 7701"), "the way back has followed")

    return change


HOLDER, SERVERS_HOST = 0, 1
HOST_CHANGES: dict[str, tuple[int, HostChange]] = {
    "servers-daemon-stops": (SERVERS_HOST, daemon_ends(signal.SIGTERM)),
    "servers-daemon-is-killed": (SERVERS_HOST, daemon_ends(signal.SIGKILL)),
    "servers-daemon-restarts": (SERVERS_HOST, daemon_restarts),
    "holders-daemon-restarts": (HOLDER, daemon_restarts),
    "servers-firewall-reloads": (SERVERS_HOST, firewall_reloads),
    "servers-vpn-comes": (SERVERS_HOST, vpn_comes),
    "servers-mac-changes": (SERVERS_HOST, mac_changes),
    "holders-mac-changes": (HOLDER, mac_changes),
    "servers-lan-moves-to-a-bridge": (SERVERS_HOST, lan_moves_to("bridge")),
    "servers-lan-moves-to-a-bond": (SERVERS_HOST, lan_moves_to("bond")),
}


@pytest.fixture(scope="module", params=[4, 6], ids=["ipv4", "ipv6"])
def nodes(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoNodes]:
    with two_nodes(tmp_path_factory.mktemp("lan"), ipv6=request.param == 6) as site:
        yield site


@pytest.mark.kernel
@pytest.mark.parametrize("name", HOST_CHANGES)
def test_servers_go_on_seeing_their_clients_after_each_change(nodes: TwoNodes, name: str) -> None:
    node, change = HOST_CHANGES[name]
    nodes.wait_until_ready()
    with nodes.open_connections() as ends, change(nodes, node):
        assert_echo(ends)
        nodes.wait_until_kept()
