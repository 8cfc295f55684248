"""``minuteman init``, ``join`` and ``token`` on hosts without systemd. The tutorial's test has them start the service."""

import json
import tomllib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from ipaddress import IPv4Network
from operator import attrgetter

import pytest

from pyminuteman.cli.setup import choices, texts
from pyminuteman.config.document import read_config
from pyminuteman.config.load import all_remarks, load_config
from pyminuteman.errors import ConfigurationError
from pyminuteman.host.interfaces.survey import HostAddress
from pyminuteman.membership.security.key_file import load_key_file
from pyminuteman.node.token import Token, read_token, shared_settings
from tests.conftest import ROOT
from tests.support.cli.joining import TOKEN, files_in, on_host


@pytest.mark.parametrize(
    ("addresses", "outward", "chosen"),
    [
        ({"eth0": "203.0.113.5", "eth1": "10.0.0.5", "docker0": "172.17.0.1"}, "203.0.113.5", "10.0.0.5"),
        ({"eth0": "10.0.2.15", "eth1": "192.168.56.5"}, "10.0.2.15", "192.168.56.5"),
        ({"eth0": "9.9.9.9", "tailscale0": "100.101.1.1"}, "9.9.9.9", "100.101.1.1"),
        ({"br0": "192.168.1.5", "virbr0": "192.168.122.1", "br-0123456789ab": "172.18.0.1"}, "192.168.1.5", "192.168.1.5"),
        ({"eth0": "198.51.100.5", "eth1": "203.0.113.5"}, "203.0.113.5", "203.0.113.5"),
        ({"eth0": "203.0.113.5", "wg0": "fd00::5"}, "203.0.113.5", "fd00::5"),
        ({"tailscale0": "100.101.1.1", "eth0": "192.168.1.5"}, "192.168.1.5", "192.168.1.5"),
        ({"wg0": "10.8.0.2", "tun0": "10.9.0.2", "eth0": "192.168.1.5"}, "192.168.1.5", "192.168.1.5"),
        ({"wg0": "10.8.0.2", "eth0": "192.168.1.5"}, "10.8.0.2", "192.168.1.5"),
    ],
)
def test_the_private_network_is_chosen(addresses, outward, chosen):
    candidates = choices.reachable(HostAddress(address, device) for device, address in addresses.items())
    assert choices.choose_address(candidates, [outward]).address == chosen


@pytest.mark.parametrize(
    ("addresses", "uplinks", "chosen"),
    [
        ("eth0=203.0.113.5 eth0=192.168.128.5", {}, "192.168.128.5"),
        ("eth0=203.0.113.5 eth0=10.19.0.5 eth1=10.0.0.5", {}, "10.0.0.5"),
        ("eth0=203.0.113.5 eth0=10.19.0.5 wg0=10.8.0.5", {}, "10.8.0.5"),
        ("eth0=10.0.0.5 eth0=203.0.113.9 tailscale0=100.101.0.1", {}, "10.0.0.5"),
        ("lo=10.255.0.1 eth0=10.1.0.1 mgmt=192.168.0.5", {"eth0": "10.255.0.1"}, "10.255.0.1"),
        ("lo=10.0.0.100 eth0=10.0.0.5", {}, "10.0.0.5"),  # a routed VIP's server
        ("lo=10.255.0.1", {}, "10.255.0.1"),
    ],
)
def test_a_second_address_and_one_on_lo_are_found(addresses, uplinks, chosen):
    candidates = choices.reachable((HostAddress(*reversed(text.split("="))) for text in addresses.split()), uplinks)
    assert choices.choose_address(candidates, ["203.0.113.5"]).address == chosen


def test_an_address_that_keepalived_has_added_is_not_chosen():
    own = HostAddress("203.0.113.5", "eth0")
    assert choices.reachable([own, HostAddress("10.0.0.100", "eth0", has_subnet=False)]) == [own]


@pytest.mark.kernel
@pytest.mark.parametrize("verb", ["init", "join"])
@pytest.mark.parametrize(
    ("networks", "more", "bind"),
    [
        ({"wan": "203.0.113.2/24"}, "ip address add 10.0.0.2/24 dev wan", "10.0.0.2"),
        ({"lan": "10.0.0.2/24"}, "ip address add 203.0.113.2/24 dev lan", "10.0.0.2"),
        (
            {"up1": "10.1.0.1/31"},
            "ip link set lo up; ip address add 10.255.0.2/32 dev lo; ip route add default via 10.1.0.0 src 10.255.0.2",
            "10.255.0.2",
        ),
    ],
    ids=["second", "first", "rack"],
)
def test_a_node_listens_only_at_its_private_address(tmp_path, verb, networks, more, bind):
    done = on_host(tmp_path, networks, verb, more=more, stdin=TOKEN.text)
    assert done.returncode == 0, done.stderr
    assert (load_config(tmp_path / "config.toml").node.bind.address, "Internet" in done.stdout) == (bind, False)


@pytest.mark.kernel
def test_hosts_with_only_public_addresses_are_told_whom_to_allow_and_cannot_join_a_private_cluster(tmp_path):
    first = on_host(tmp_path / "first", {"wan": "203.0.113.1/24"}, "init")
    second = on_host(tmp_path / "second", {"wan": "203.0.113.2/24"}, "join", stdin=first.stdout)
    assert "open to the Internet at the public address 203.0.113.1" in first.stdout
    assert "only from the other members, such as 203.0.113.1" in second.stdout
    assert "fd00:18::/64" in load_config(tmp_path / "second/config.toml").ipvs.managed
    for route in ("ip route add default via 203.0.113.9", "true"):
        refused = on_host(tmp_path / "third", {"wan": "203.0.113.3/24"}, "join", more=route, stdin=TOKEN.text)
        assert (refused.returncode, "tunnel" in refused.stderr, files_in(tmp_path / "third")) == (1, True, {})


def test_default_routes_do_not_make_a_range_taken():
    defaults = [IPv4Network(text) for text in ("0.0.0.0/0", "128.0.0.0/1", "10.0.0.0/24")]
    assert choices.collision(choices.VIP_RANGES[0], defaults) is None
    assert choices.collision(choices.VIP_RANGES[0], [*defaults, IPv4Network("198.19.7.0/24")]) == IPv4Network("198.19.7.0/24")


@pytest.mark.parametrize("form", ["{}", "  minuteman join {}\n\nThe token is a secret", "{0:.40}\r\n  {1}\r\n", '"{}"'])
def test_a_token_is_found_however_it_was_copied(form):
    assert read_token(form.format(TOKEN.text, TOKEN.text[40:])) == TOKEN


def without_its_checksum(token):
    packed = urlsafe_b64decode(token.text.removeprefix("mm1-") + "==")
    return "mm1-" + urlsafe_b64encode(packed[:-4]).decode().rstrip("=")


@pytest.mark.parametrize(
    "text",
    [
        "",
        TOKEN.text[:-3],
        without_its_checksum(TOKEN),
        TOKEN.text[:30] + TOKEN.text[31:],
        Token(TOKEN.keys, (), {}, has_docker=False).text,
        Token(TOKEN.keys, TOKEN.contacts, {"health.check": "exec:/bin/true"}, has_docker=False).text,
        Token(TOKEN.keys, TOKEN.contacts, {"policy.rule": [{"[health]\ncheck": "tcp"}]}, has_docker=False).text,
    ],
    ids=["none", "cut", "no checksum", "mistyped", "no contacts", "a program", "other lines"],
)
def test_a_bad_token_is_refused_and_not_quoted(text):
    with pytest.raises(ConfigurationError, match="'minuteman token' on any member") as caught:
        read_token(text)
    assert TOKEN.text[4:20] not in str(caught.value)


def test_the_shared_settings_of_a_cluster_arrive_and_no_others():
    document = tomllib.loads((ROOT / "examples/config/full.toml").read_text())
    first = read_config(document)
    settings = read_token(Token(TOKEN.keys, TOKEN.contacts, shared_settings(first), has_docker=False).text).settings
    joined = read_config(tomllib.loads(texts.configuration({**settings, "cluster.insecure": True})))
    shared = attrgetter("policy", "membership", "names.ranges", "names.zone", "ipvs.managed", "store.limits", "cluster.name")
    assert shared(joined) == shared(first)
    assert (joined.node.name, joined.names.dns_bind, joined.sources) == ("", None, ())


def test_the_drop_ins_say_what_the_shipped_ones_say():
    def settings(text):
        return [line for line in text.splitlines() if not line.startswith("#")]

    written = texts.drop_ins(engine_group="docker", has_legacy_iptables=True, has_floating=True)
    assert len(written) == 3
    for name, text in written.items():
        assert settings(text) == settings((ROOT / "contrib/systemd/minuteman.service.d" / name).read_text())
    assert settings(texts.IPTABLES_LOCK) == settings((ROOT / "contrib/systemd/tmpfiles.d/minuteman-iptables.conf").read_text())
    assert texts.drop_ins(engine_group="", has_legacy_iptables=False, has_floating=False) == {}


@pytest.mark.kernel
@pytest.mark.parametrize(
    "podman",
    ["mkdir /run/podman", "mkdir /run/podman; touch /run/podman/podman.sock; ln -s /run/podman/podman.sock /run/docker.sock"],
    ids=["alone", "linked"],
)
def test_the_option_for_docker_points_a_host_with_podman_to_its_steps(tmp_path, podman):
    refused = on_host(tmp_path, {}, "init", "--docker", more=podman)
    assert refused.returncode == 1
    for words in ("--docker is only for Docker", '"Podman" in docs/sources/docker.md'):
        assert words in refused.stderr
    assert files_in(tmp_path) == {}


@pytest.mark.kernel
def test_two_hosts_are_set_up_once(tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    networks = {"wan": "203.0.113.1/24", "lan": "10.0.0.1/24"}
    proxy = "ip route add default via 203.0.113.9; ip route add 198.18.0.0/16 dev wan table 7"
    done = on_host(first, networks, "init", more=proxy)
    assert done.returncode == 0, done.stderr
    for words in ("the private address 10.0.0.1", "from 10.198.0.0/15", "minuteman run --config", "is a secret"):
        assert words in done.stdout
    assert [line.strip() for line in done.stdout.splitlines() if "mm1-" in line or "minuteman join" in line] == [
        "minuteman join",
        read_token(done.stdout).text,
    ]
    config = load_config(first / "config.toml")
    assert (str(config.node.bind), config.ipvs.managed[0], all_remarks(config)) == ("10.0.0.1:61420", "10.198.0.0/15", ())

    joined = on_host(second, {"lan": "10.0.0.2/24"}, "join", stdin=done.stdout)
    assert joined.returncode == 0, joined.stderr
    other = load_config(second / "config.toml")
    assert (other.names, other.ipvs, other.cluster.contacts) == (config.names, config.ipvs, (config.node.bind,))
    assert load_key_file(second / "cluster.key") == load_key_file(first / "cluster.key")

    before = files_in(tmp_path)
    token = on_host(second, {}, "token").stdout
    assert read_token(token).keys == read_token(done.stdout).keys
    repeated = on_host(first, networks, "init")
    assert (repeated.returncode, "mm1-" in repeated.stdout + repeated.stderr) == (0, False)
    told = json.loads(on_host(second, {}, "join", token, "-o", "json").stdout)
    assert (told["ok"], told["changed"]) == (True, False)
    for directory, words, reason in (
        (second, ("join", TOKEN.text), "set up for another cluster"),
        (first, ("init", "--docker"), "add a [[source]]"),
        (tmp_path / "third", ("init", "--docker"), "Docker does not run here"),
    ):
        refused = on_host(directory, {}, *words)
        assert (refused.returncode, reason in refused.stderr) == (1, True), refused.stderr
    behind_nat = on_host(tmp_path / "third", {"lan": "10.0.0.3/24"}, "init", "--address", "203.0.113.9")
    assert 'node.advertise = "203.0.113.9:61420"' in behind_nat.stderr
    assert files_in(tmp_path) == before

    assert "remove its configuration file, and run this again with --address" in done.stdout
    (first / "config.toml").unlink()
    anew = on_host(first, networks, "init", "--address", "203.0.113.1", "-o", "json")
    told = json.loads(anew.stdout)
    assert (told["changed"], "mm1-" in anew.stderr) == (True, False)
    again = read_token(told["token"])
    assert (again.contacts, again.keys) == (("203.0.113.1:61420",), read_token(token).keys)


@pytest.mark.kernel
@pytest.mark.parametrize("verb", ["init", "join"])
def test_the_timeout_for_idle_connections_is_left_to_the_daemon(tmp_path, verb):
    done = on_host(tmp_path, {"lan": "10.0.0.2/24"}, verb, stdin=TOKEN.text)
    assert done.returncode == 0, done.stderr
    assert load_config(tmp_path / "config.toml").ipvs.tcp_timeout_seconds == 0


def test_an_empty_list_of_rules_reaches_the_joining_host() -> None:
    config = read_config({"cluster": {"insecure": True}, "policy": {"rule": []}})
    written = texts.configuration({**shared_settings(config), "cluster.insecure": True})
    assert read_config(tomllib.loads(written)).policy.rules == ()
