"""``check-config`` fails for mistakes in VIP files, and warns of what else would not work on this host."""

import json
import subprocess
import sys

import pytest
from click.testing import CliRunner

from pyminuteman.cli.root import root
from tests.api.running import Running
from tests.sources.support import Resolver

VIP = '[[vip]]\nlisten = "tcp://{}:80"\nbackend = [{{ address = "{}", port = 80 }}]\n'


def check(tmp_path, vips, bind="127.0.0.1", *, code=0, words=()):
    if vips is not None:
        (tmp_path / "vips.toml").write_text(vips)
    key = "" if bind == "127.0.0.1" else "cluster.insecure = true\n"
    (tmp_path / "c.toml").write_text(
        f'node.bind = "{bind}"\n{key}[[source]]\nname = "files"\nplace = "file:{tmp_path}/vips.toml"\n'
    )
    command = [sys.executable, "-m", "pyminuteman", "check-config", "--config", tmp_path / "c.toml"]
    done = subprocess.run([*command, *words], capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done


def test_all_is_well_only_without_a_warning(tmp_path):
    done = check(tmp_path, VIP.format("11.0.0.1", "10.0.0.5"))
    assert (done.stderr, ": all is well (" in done.stdout) == ("", True)


@pytest.mark.parametrize(
    ("vips", "words"),
    [
        (VIP.format("10.200.0.1", "10.0.0.5"), "Add its network to ipvs.managed"),
        (VIP.format("11.0.0.1", "127.0.0.1"), "backend 127.0.0.1:80 of tcp://11.0.0.1:80"),
        (VIP.format("11.0.0.1", "10.0.0.5") + VIP.format("nonsense..", "10.0.0.5"), "vips.toml"),
        ('[vip]\nlisten = "tcp://11.0.0.1:80"\n', "write [[vip]] with double brackets"),
        ("".join(VIP.format(f"10.200.0.{n}", "10.0.0.5") for n in range(1, 14)), "3 more VIPs or backends"),
    ],
    ids=["outside", "backend", "invalid", "brackets", "many"],
)
def test_a_mistake_in_a_vip_file_fails_the_check(tmp_path, vips, words):
    done = check(tmp_path, vips, code=78)
    assert words in done.stderr
    assert "its VIP files have mistakes" in done.stdout


@pytest.mark.parametrize(("address", "code"), [("11.0.0.1", 0), ("10.200.0.1", 78)])
def test_a_name_that_does_not_resolve_is_a_warning_and_hides_no_mistake(tmp_path, monkeypatch, address, code):
    Resolver(monkeypatch, {})
    (tmp_path / "web.toml").write_text(VIP.format(address, "typo"))
    config = tmp_path / ".config.toml"
    config.write_text(f'node.bind = "127.0.0.1"\n[[source]]\nname = "files"\nplace = "file:{tmp_path}"\n')
    done = CliRunner().invoke(root, ["check-config", "--config", str(config)])
    assert (done.exit_code, "typo cannot be looked up" in done.stderr) == (code, True)


def test_a_mistake_fails_the_check_with_json_too(tmp_path):
    done = check(tmp_path, VIP.format("10.200.0.1", "10.0.0.5"), code=78, words=("-o", "json"))
    assert "10.200.0.1" in json.loads(done.stdout)["remarks"][0]["text"]


def test_an_ignored_file_is_only_a_warning(tmp_path, monkeypatch):
    monkeypatch.setattr("pyminuteman.sources.file._RENAME_GRACE_SECONDS", 0)
    (tmp_path / "web.toml.new").write_text("half of a f")
    config = tmp_path / ".config.toml"
    config.write_text(f'node.bind = "127.0.0.1"\n[[source]]\nname = "files"\nplace = "file:{tmp_path}"\n')
    done = CliRunner().invoke(root, ["check-config", "--config", str(config)])
    assert (done.exit_code, "web.toml.new: this file is ignored" in done.stderr) == (0, True)


@pytest.mark.parametrize(
    ("vips", "bind", "words"),
    [
        (None, "127.0.0.1", "source[0]: it cannot be read"),
        (VIP.format("11.0.0.1", "10.0.0.5"), "192.0.2.77", "node.bind: this host does not have 192.0.2.77"),
    ],
    ids=["missing", "address"],
)
def test_what_can_be_known_before_the_start_is_a_warning(tmp_path, vips, bind, words):
    done = check(tmp_path, vips, bind)
    assert words in done.stderr
    assert ": valid, with " in done.stdout


def test_a_missing_program_of_a_check_is_reported_wherever_it_is_named(tmp_path):
    (tmp_path / "vips.toml").write_text(VIP.format("11.0.0.1", "10.0.0.5") + 'check = "exec:/no/vip"\n')
    (tmp_path / "c.toml").write_text(
        f'node.bind = "127.0.0.1"\nhealth.check = "exec:/no/node"\n[[source]]\nname = "files"\n'
        f'place = "file:{tmp_path}/vips.toml"\nhealth.check = {{ kind = "exec", command = ["/no/source", "-q"] }}\n'
    )
    command = [sys.executable, "-m", "pyminuteman", "check-config", "--config", tmp_path / "c.toml"]
    said = subprocess.run(command, capture_output=True, text=True, check=False).stderr
    for key, program in (("health.check", "node"), ("source[0].health.check", "source"), ("line 4 (vip[0].check)", "vip")):
        assert f"{key}: command '/no/{program}' is not an executable program" in said


@pytest.mark.parametrize(
    ("draft", "code", "words"),
    [
        (VIP.format("11.0.0.1", "10.0.0.5"), 0, "all is well"),
        (VIP.format("192.18.16.1", "10.0.0.5"), 78, "ipvs.managed"),
        ('[[vip]]\nlisten = "tcp://11.0.0.1:80"\nforward = "tunnel"\nbackend = ["10.0.0.5", "fd00::5"]', 78, "families"),
        ('[[vip]]\nname = "web"\nport = 80\nbackend = "fd00::5:8080"', 0, "1 warning"),
        ("[[vip", 78, "the draft has mistakes"),
        (None, 78, "no such file"),
    ],
    ids=["valid", "policy", "tunnel", "warning", "syntax", "missing"],
)
def test_a_draft_is_judged_instead_of_the_files(tmp_path, draft, code, words):
    path = tmp_path / "vips.toml.new"
    if draft is not None:
        path.write_text(draft)
    done = check(tmp_path, "broken", code=code, words=["--draft", path])
    assert words in done.stdout + done.stderr


@pytest.mark.parametrize(("files_max", "code", "words"), [(1, 78, "could not be read"), (2, 0, "need 4 entries")])
def test_unread_files_are_not_valid_and_a_cap_gives_a_warning(tmp_path, monkeypatch, files_max, code, words):
    monkeypatch.setattr("pyminuteman.sources.file.FILES_MAX", files_max)
    for number in (1, 2):
        (tmp_path / f"{number}.toml").write_text(VIP.format(f"11.0.0.{number}", "10.0.0.5"))
    config = tmp_path / ".config.toml"
    config.write_text(
        f'node.bind = "127.0.0.1"\nstore.limits.own_keys_max = 3\n[[source]]\nname = "files"\nplace = "file:{tmp_path}"'
    )
    done = CliRunner().invoke(root, ["check-config", "--config", str(config)])
    assert done.exit_code == code
    assert words in done.output
    assert (": valid" in done.stdout) == (code == 0)


ETCD = 'store.engine = "etcd"\nstore.etcd.endpoints = ["https://127.0.0.1:2379"]\n'
TCP_API = 'api.tcp = "127.0.0.1:61421"\n'


@pytest.mark.parametrize(
    ("key", "settings"),
    [
        ("cluster.key_file", 'cluster.key_file = "FILE"'),
        ("api.token_file", TCP_API + 'api.token_file = "FILE"'),
        ("api.cert", TCP_API + 'api.cert = "FILE"\napi.key = "FILE"\napi.client_ca = "FILE"'),
        ("store.etcd", ETCD + 'store.etcd.ca = "FILE"'),
        ("store.etcd", ETCD + 'store.etcd.cert = "FILE"\nstore.etcd.key = "FILE"'),
        ("api.socket", 'api.socket = "FILE"'),
        ("node.state_directory", 'node.state_directory = "FILE"'),
    ],
)
def test_a_file_that_would_end_the_daemon_fails_the_check_once_it_is_there(tmp_path, key, settings):
    file, config = tmp_path / "f", tmp_path / "c.toml"
    config.write_text('node.bind = "127.0.0.1"\n' + settings.replace("FILE", str(file)))
    command = ["check-config", "--config", str(config)]
    assert CliRunner().invoke(root, command).exit_code == 0

    file.touch(mode=0o600)
    done = CliRunner().invoke(root, command)
    assert done.exit_code == 78
    assert f": {key}: " in done.stderr
    assert "the daemon would not start" in done.stdout


@pytest.mark.parametrize(("name", "code"), [("c.toml/api.sock", 0), ("x" * 108, 0), ("link", 78)], ids=["file", "long", "link"])
def test_a_bad_socket_fails_the_check_only_if_it_ends_the_daemon(tmp_path, name, code):
    config = tmp_path / "c.toml"
    config.write_text(f'node.bind = "127.0.0.1"\napi.socket = "{tmp_path / name}"')
    (tmp_path / "link").symlink_to("api.sock")
    done = CliRunner().invoke(root, ["check-config", "--config", str(config)])
    assert done.exit_code == code
    assert ": api.socket: " in done.stderr


def judged(tmp_path, settings, vip, *, sources=("files",)):
    (tmp_path / "vips.toml").write_text(f"[[vip]]\n{vip}\n")
    tables = "".join(f'[[source]]\nname = "{name}"\nplace = "file:{tmp_path}/vips.toml"\n' for name in sources)
    (tmp_path / "c.toml").write_text(f'cluster.insecure = true\napi.socket = "{tmp_path}/api.sock"\n{settings}\n{tables}')
    return CliRunner().invoke(root, ["check-config", "--config", str(tmp_path / "c.toml")])


WEB = 'listen = "tcp://11.0.0.1:22"\n'
UNMANAGED = 'ipvs.managed = ["11.0.0.0/8", "198.18.0.0/15"]\npolicy.rule = [{ vip_networks = ["10.200.0.0/16"] }]'
CONTACT = 'cluster.contacts = ["10.0.0.7"]'


@pytest.mark.parametrize(
    ("settings", "vip", "code", "words"),
    [
        ("", WEB + 'backend = "10.0.0.1"', 78, "port 22 of 10.0.0.1"),
        ('node.advertise = "10.0.0.8"', WEB + 'backend = "10.0.0.8"', 78, "port 22 of 10.0.0.8"),
        (CONTACT, WEB + 'backend = "10.0.0.7"', 78, "port 22 of 10.0.0.7"),
        (CONTACT, WEB + 'backend = ["10.0.0.7:2222", "10.0.0.9"]', 0, ""),
        (CONTACT, WEB + 'backend = "10.0.0.7:80"\ncheck = { kind = "tcp", port = 22 }', 78, "cannot be checked"),
        ('cluster.contacts = ["11.0.0.1"]', WEB, 78, "the address of a host"),
        (UNMANAGED, 'listen = "tcp://10.200.0.1:80"', 78, "does not serve that"),
        ("", WEB + 'scheduler = "rr"\nbackend = ["10.0.0.5", { address = "10.0.0.6", weight = 19 }]', 0, '"wrr"'),
    ],
    ids=["own", "advertised", "contact", "harmless", "check", "address", "unmanaged", "weights"],
)
def test_it_judges_as_the_daemon_would(tmp_path, monkeypatch, *, settings, vip, code, words):
    monkeypatch.setattr("pyminuteman.cli.check_config.hosts.outward_addresses", lambda: ("10.0.0.1",))
    done = judged(tmp_path, settings, vip)
    assert (done.exit_code, words in done.stderr) == (code, True), done.output


def test_a_vip_of_two_sources_is_a_mistake(tmp_path):
    done = judged(tmp_path, "", WEB, sources=("one", "two"))
    assert (done.exit_code, "belongs to source one" in done.stderr) == (78, True)


def test_the_members_of_a_stopped_daemon_replace_the_contacts(tmp_path):
    (tmp_path / "members.json").write_text(f'{{"members": [{{"id": "{"1" * 32}", "epoch": 1, "address": "10.0.0.6:61420"}}]}}')
    settings = f'{CONTACT}\nnode.state_directory = "{tmp_path}"'
    assert [judged(tmp_path, settings, f'{WEB}backend = "{host}"').exit_code for host in ("10.0.0.6", "10.0.0.7")] == [78, 0]


def test_the_members_of_a_running_daemon_replace_the_contacts(tmp_path, request):
    running = Running(tmp_path / "api.sock")
    request.addfinalizer(running.end)
    member = next(iter(running.double.seen.members.values())).record.endpoint.address
    codes = [judged(tmp_path, CONTACT, f'{WEB}backend = "{address}"').exit_code for address in (member, "10.0.0.7")]
    assert codes == [78, 0]
