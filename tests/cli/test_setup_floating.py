"""What ``init --floating`` and ``join`` refuse, write and say."""

import json
import tomllib
from ipaddress import ip_interface

import pytest

from pyminuteman.cli.setup import choices, installation, machine, texts
from pyminuteman.cli.setup.outcome import Outcome
from pyminuteman.config.document import read_config
from pyminuteman.config.load import all_remarks, load_config
from pyminuteman.host.floating.leases import DeviceAddress
from pyminuteman.node.token import Token, read_token, shared_settings
from tests.support.cli.joining import TOKEN, files_in, on_host

FLOATING = ("10.0.0.100", "fd00::100")
MARKS = "net.ipv4.tcp_fwmark_accept = 1"


def configured(**host):
    return read_config({"cluster": {"insecure": True}, "host": host})


@pytest.mark.parametrize(
    ("present", "address", "is_own"),
    [
        ("10.0.0.1/24", "10.0.0.100", False),
        ("10.0.0.1/24", "10.0.0.1", True),
        ("10.0.0.1/32", "10.0.0.1", True),
        ("10.0.0.1/24 10.0.0.100/32", "10.0.0.100", False),
        ("10.0.0.1/24 10.0.0.100/24", "10.0.0.100", False),
        ("10.0.0.1/24 10.0.0.100/24", "10.0.0.1", True),
        ("fd00::100/128 fd00::1/64", "fd00::100", False),
        ("fd00::100/64 fd00::1/64", "fd00::1", True),
    ],
)
def test_the_hosts_own_address_is_told_from_keepaliveds(present, address, is_own):
    interfaces = map(ip_interface, present.split())
    addresses = [DeviceAddress(str(interface.ip), interface.network.prefixlen, index=2) for interface in interfaces]
    assert choices.is_hosts_own(address, addresses) is is_own


def test_only_a_cluster_with_floating_addresses_has_them_in_its_token():
    assert "host.floating" not in shared_settings(configured(floating=[], guard=False))
    token = Token(TOKEN.keys, TOKEN.contacts, shared_settings(configured(floating=list(FLOATING))), has_docker=False)
    assert read_token(token.text).needed_settings == {"host.floating": list(FLOATING)}


@pytest.mark.parametrize(("address", "listen"), [("10.0.0.100", "tcp://10.0.0.100:80"), ("fd00::100", "tcp://[fd00::100]:80")])
def test_the_advice_has_a_vip_with_the_address(address, listen):
    example = "\n".join(line for line in texts.floating_advice(address, "vips.d") if line.startswith(" "))
    assert tomllib.loads(example)["vip"][0]["listen"] == listen


@pytest.mark.parametrize("floating", [[], ["10.0.0.100"]])
def test_the_drop_in_is_installed_only_for_floating_addresses(floating, tmp_path, monkeypatch):
    commands = []
    monkeypatch.setattr(machine, "DROP_INS", tmp_path)
    monkeypatch.setattr(machine, "has_only_legacy_iptables", lambda: False)
    monkeypatch.setattr(machine, "systemd", lambda *words: commands.append(words[1]))
    installation._enable_drop_ins(configured(floating=floating), outcome := Outcome())
    assert outcome.changed == bool(floating)
    assert (tmp_path / "floating.conf").exists() == bool(floating)
    assert commands == (["daemon-reload", "try-restart"] if floating else [])


def test_init_says_what_it_leaves_to_the_author_of_another_configuration(tmp_path, monkeypatch, capsys):
    path = tmp_path / "config.toml"
    path.write_text("# by Ansible\n")
    monkeypatch.setattr(installation, "CONFIG", path)
    monkeypatch.setattr(machine, "DROP_INS", tmp_path / "drop-ins")
    monkeypatch.setattr(machine, "is_container", lambda: False)
    monkeypatch.setattr(machine, "has_systemd", lambda: True)
    monkeypatch.setattr(machine, "systemd", lambda *words: pytest.fail(f"it has typed {words}"))
    monkeypatch.setattr("pyminuteman.host.floating.forwarding.read_sysctl", lambda _name: "0")
    assert installation.start(path, configured(floating=["192.0.2.10"]), Outcome())
    said = " ".join(capsys.readouterr().out.split())
    assert "drop-ins/floating.conf: [Service] AmbientCapabilities=CAP_NET_RAW" in said
    assert "sysctl -w net.ipv4.ip_forward=1" in said
    assert list(tmp_path.iterdir()) == [path]


def test_files_that_switch_forwarding_off_again_are_found(tmp_path):
    directory = tmp_path / "sysctl.d"
    directory.mkdir()
    for name, text in {
        "sysctl.d/60-earlier.conf": "net.ipv4.ip_forward = 0\n",
        "sysctl.d/95-harmless.conf": "#net.ipv4.ip_forward = 0\nnet.ipv4.ip_forward = 1\nnet.ipv4.ip_forward_use_pmtu = 0\n",
        "sysctl.d/96-later.conf": "net/ipv4/ip_forward = 0\n",
        "sysctl.conf": "net.ipv4.ip_forward=0",
    }.items():
        (tmp_path / name).write_text(text)
    (directory / "99-sysctl.conf").symlink_to("../sysctl.conf")
    found = machine.files_that_switch_off("net.ipv4.ip_forward", after=directory / "90-ours.conf")
    assert found == [directory / "96-later.conf", tmp_path / "sysctl.conf"]


def on_lan(host, number, *words, more="true"):
    """Run the command on a host that does not forward, whose /etc/sysctl.d and /var/lib are directories under ``host``."""
    script = [
        "echo 0 > /proc/sys/net/ipv4/ip_forward",
        f"ip address add fd00::{number}/64 dev lan nodad",
        "ip route add default via 10.0.0.254",
    ]
    for name, place in {"sysctl.d": "/etc/sysctl.d", "lib": "/var/lib"}.items():
        (host / name).mkdir(parents=True, exist_ok=True)
        script.append(f"mount --bind {host / name} {place}")
    # The namespace ends with the command, so its sysctls are printed from inside.
    after = "cat /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding"
    return on_host(host, {"lan": f"10.0.0.{number}/24"}, *words, more="; ".join([*script, more]), after=after)


def forwards(done):
    assert done.returncode == 0, done.stderr
    return [value == "1" for value in done.stdout.split()[-2:]]


def at_boot(host):
    lines = [line for path in sorted((host / "sysctl.d").iterdir()) for line in path.read_text().splitlines()]
    return [line for line in lines if not line.startswith("#")]


@pytest.mark.kernel
def test_an_address_that_cannot_float_is_refused_before_any_change(tmp_path):
    for address, reason in {
        "10.0.1.100": "no Ethernet device of this host has an address in its subnet",
        "10.0.0.254": "it is the gateway of lan",
        "10.0.0.1": "it is this host's own address",
        "10.0.0.255": "it is reserved in the subnet 10.0.0.0/24",
    }.items():
        done = on_lan(tmp_path, 1, "init", "--floating", "10.0.0.100", "--floating", address)
        assert done.returncode == 78, done.stderr
        assert f"{address} cannot float, because {reason}. Choose a free address" in done.stderr
    assert files_in(tmp_path) == {}


@pytest.mark.kernel
def test_floating_addresses_are_set_up_and_inherited(tmp_path):
    first, second, third = (tmp_path / name for name in ("first", "second", "third"))
    options = ("--floating", "10.0.0.100", "--floating", "FD00:0::100", "--floating", "10.0.0.100")
    keepalived = "ip address add 10.0.0.100/24 dev lan; echo 2 > /proc/sys/net/ipv6/conf/lan/accept_ra"
    done = on_lan(first, 1, "init", *options, more=keepalived)
    assert forwards(done) == [True, True]
    assert "This host has 10.0.0.100 already" in done.stdout
    assert 'listen = "tcp://10.0.0.100:80"' in done.stdout
    config = load_config(first / "config.toml")
    assert (config.host.floating, all_remarks(config)) == (FLOATING, ())
    assert at_boot(first) == [
        "net.ipv4.ip_forward = 1",
        "net.ipv6.conf.lan.accept_ra = 2",
        "net.ipv6.conf.all.forwarding = 1",
        MARKS,
    ]
    assert "net.ipv4.ip_forward" in (first / "lib/minuteman/host-undo.json").read_text()

    token = read_token(done.stdout).text
    joined = on_lan(second, 2, "join", token, more="ip address del fd00::2/64 dev lan")
    assert forwards(joined) == [True, False]
    assert "never hold the floating address fd00::100, because no Ethernet device" in joined.stdout
    assert load_config(second / "config.toml").host.floating == ("10.0.0.100",)
    assert at_boot(second) == ["net.ipv4.ip_forward = 1", MARKS]

    elsewhere = on_lan(third, 3, "join", token, more="ip address flush dev lan; ip address add 10.0.1.3/24 dev lan")
    assert forwards(elsewhere) == [False, False]
    assert "floating" not in (third / "config.toml").read_text().replace(str(tmp_path), "")
    assert at_boot(third) == []

    before = files_in(first)
    forwarding = "echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding > /dev/null"
    marks = "echo 1 > /proc/sys/net/ipv4/tcp_fwmark_accept"
    told, _ = json.JSONDecoder().raw_decode(
        on_lan(first, 1, "init", *options, "-o", "json", more=f"{forwarding}; {marks}").stdout
    )
    assert (told["ok"], told["changed"]) == (True, False)
    refused = on_lan(first, 1, "init", "--floating", "10.0.0.101")
    assert (refused.returncode, "add 10.0.0.101 to host.floating" in refused.stderr) == (1, True), refused.stderr
    assert files_in(first) == before


@pytest.mark.kernel
@pytest.mark.parametrize(
    ("obstacle", "code", "words"),
    [
        ("export MINUTEMAN_CONTAINER=1", 0, "On the host, type: sysctl -w net.ipv4.ip_forward=1, and for every boot"),
        ("mount --bind -o ro /proc/sys /proc/sys", 1, "As root, type: sysctl -w net.ipv4.ip_forward=1, and for every boot"),
        ("mount --bind -o ro /etc/sysctl.d /etc/sysctl.d", 0, "forwards IPv4 only until its next boot"),
    ],
    ids=["container", "read-only", "read-only-etc"],
)
def test_the_user_is_told_how_to_forward_where_init_cannot(tmp_path, obstacle, code, words):
    done = on_lan(tmp_path, 1, "init", "--floating", "10.0.0.100", "-o", "json", more=obstacle)
    told, _ = json.JSONDecoder().raw_decode(done.stdout)
    assert (done.returncode, told["ok"], told["changed"]) == (code, not code, True)
    assert (words in told["problems"][0], words in done.stderr) == (True, True)
    assert read_token(told["token"]).needed_settings["host.floating"] == ["10.0.0.100"]
    assert at_boot(tmp_path) == []
