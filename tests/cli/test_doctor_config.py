"""``minuteman doctor``: from where it has what it asks."""

import json
import socket
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from pyminuteman.addresses import Endpoint
from pyminuteman.cli.application import Application
from pyminuteman.cli.doctor import config as doctor_config
from pyminuteman.cli.doctor import verb as doctor
from pyminuteman.cli.root import root
from pyminuteman.doctor.diagnosis import HostCheckOptions
from pyminuteman.doctor.reach import is_own
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.setup import HostSettings
from tests.support.closed_directory import closed

WHOLE = """
node = {bind = "127.0.0.1:7000", state_directory = "/var/lib/other"}
cluster = {name = "east", contacts = ["127.0.0.1:7000", "127.0.0.1:7001", "192.0.2.1:7000"], insecure = true}
names = {dns_bind = "127.0.0.1"}
ipvs = {managed = ["11.0.0.0/8", "fd01::/16"]}
host = {device = "vips0", announce = "route", masquerade = "nft", guard = false, portmap_bypass = false, sysctls = false}
namespaces = {directory = "/run/pods"}
api = {socket = "/run/other.sock", tcp = "127.0.0.1:61421", token_file = "TOKEN"}
"""
USUAL = HostCheckOptions(state_directory=Path("/var/lib/minuteman"), api_socket=Path("/run/minuteman/api.sock"))


class Doctor:
    """Runs the verb; nothing is looked at, and what would be is kept."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, directory: Path) -> None:
        self.file = directory / "config.toml"
        self.asked: list[HostCheckOptions] = []
        monkeypatch.setattr(doctor, "examine", lambda check_options: self.asked.append(check_options) or ())
        monkeypatch.setattr(doctor, "fix", lambda _: pytest.fail("nothing is to be put right"))
        monkeypatch.setattr(doctor, "undo", lambda _: pytest.fail("nothing is to be taken back"))

    def run(self, *words: str, expect: int = 0) -> Result:
        result = CliRunner().invoke(root, ["doctor", *words], obj=Application())
        assert result.exit_code == expect, result.output
        return result

    def __call__(self, *words: str, text: str = WHOLE) -> HostCheckOptions:
        token = self.file.with_name("token")
        token.write_text("0123456789abcdef-write")
        token.chmod(0o600)
        self.file.write_text(text.replace("TOKEN", str(token)))
        self.run("--config", str(self.file), *words)
        return self.asked.pop()


@pytest.fixture
def ask(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Doctor:
    return Doctor(monkeypatch, tmp_path)


def test_doctor_uses_every_relevant_setting(ask: Doctor) -> None:
    assert ask() == HostCheckOptions(
        host=HostSettings(
            device="vips0",
            announce="route",
            masquerade="nft",
            guard=False,
            portmap_bypass=False,
            sysctls=False,
            ipv6=True,
        ),
        bind=Endpoint("127.0.0.1", 7000),
        contacts=(Endpoint("127.0.0.1", 7001), Endpoint("192.0.2.1", 7000)),  # but for this node itself
        cluster="east",
        insecure=True,
        state_directory=Path("/var/lib/other"),
        api_socket=Path("/run/other.sock"),
        api_tcp=Endpoint("127.0.0.1", 61421),
        dns_bind=Endpoint("127.0.0.1", 53),
        managed=("11.0.0.0/8", "fd01::/16"),
        namespaces=Path("/run/pods"),
    )


def test_doctor_options_override_the_configuration(ask: Doctor, tmp_path: Path) -> None:
    usual = ask()
    check_options = ask(
        "--device", "minuteman", "--guard", "--contact", "192.0.2.9", "--key-file", str(tmp_path / "k"), "--nodes", "7"
    )
    assert check_options == replace(
        usual,
        host=replace(usual.host, device="minuteman", guard=True),
        contacts=(Endpoint("192.0.2.9", 61420),),
        key_file=tmp_path / "k",
        insecure=False,
        nodes=7,
    )
    assert ask("--set", "node.bind=127.0.0.1:7001").contacts == (Endpoint("127.0.0.1", 7000), Endpoint("192.0.2.1", 7000))


def test_doctor_skips_disabled_host_setup(ask: Doctor) -> None:
    host = ask(text='cluster = {insecure = true}\nhost = {setup = false}\nnode = {bind = "0.0.0.0:0"}').host
    assert (host.announce, host.masquerade, host.guard, host.portmap_bypass, host.sysctls) == (
        "none",
        "none",
        False,
        False,
        False,
    )
    assert ask(text='cluster = {insecure = true}\nnode = {bind = "0.0.0.0:0"}').bind is None


def test_a_port_of_another_host_is_not_ours() -> None:
    assert is_own(Endpoint("127.0.0.1", 1))
    assert is_own(Endpoint("::1", 0))
    assert not is_own(Endpoint("192.0.2.1", 1))


def test_doctor_reads_the_default_configuration_if_it_exists(ask: Doctor, monkeypatch: pytest.MonkeyPatch) -> None:
    there = ask()
    (option,) = (parameter for parameter in doctor.doctor_command.params if parameter.name == "path")
    monkeypatch.setattr(option, "default", ask.file)
    ask.run()
    assert ask.asked.pop() == there
    ask.run("--no-config")
    assert ask.asked.pop() == USUAL
    ask.file.unlink()
    done = ask.run("--all")
    assert ask.asked.pop() == USUAL
    assert "there is no configuration: the defaults are checked" in done.output
    for words in (["--config", "x"], ["--set", "node.name=x"]):
        assert "--no-config cannot be combined with" in ask.run("--no-config", *words, expect=2).output


def test_an_invalid_configuration_is_reported_and_blocks_repairs(ask: Doctor) -> None:
    ask.file.write_text("[node]\nnmae = 'x'\n")
    done = ask.run("--config", str(ask.file), expect=1)
    assert "line 2" in done.output
    assert "did you mean 'name'" in done.output
    assert ask.asked == [USUAL]
    for word in ("--fix", "--undo"):
        assert "unknown key 'nmae'" in ask.run("--config", str(ask.file), word, expect=78).output
    assert "nowhere.toml: it cannot be read" in ask.run("--config", str(ask.file.with_name("nowhere.toml")), expect=1).output


def test_doctor_reports_configuration_warnings(ask: Doctor) -> None:
    ask.file.write_text(WHOLE.replace("TOKEN", "/nonexistent/token"))
    done = ask.run("--config", str(ask.file), "-o", "json")
    found = json.loads(done.stdout)["findings"]
    assert [(finding["id"], finding["severity"]) for finding in found if "token" in finding["what"]] == [
        ("config.remark", "warning")
    ]


def test_doctor_suggests_a_source_for_a_container_engine(ask: Doctor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = tmp_path / "docker.sock"
    monkeypatch.setattr(doctor_config, "_ENGINES", (engine, tmp_path / "podman.sock"))

    def suggestion(*sources: str) -> list[str]:
        ask.file.write_text("cluster = {insecure = true}\n" + "".join(f"[[source]]\n{source}\n" for source in sources))
        findings = json.loads(ask.run("--config", str(ask.file), "-o", "json").stdout)["findings"]
        return [found["fix"] for found in findings if found["id"] == "sources.docker"]

    assert suggestion() == []
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(engine))
        (fix,) = suggestion('name = "files"\nplace = "file:/etc/minuteman/vips.d"')
        assert '[[source]] with name = "docker" and place = "docker:". ' in fix
        assert "the drop-in docker.conf" in fix
        assert suggestion('name = "containers"\nplace = "docker:"') == []


@pytest.mark.parametrize("is_linked", [False, True])
def test_doctor_names_the_steps_for_podman(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_linked: bool) -> None:
    docker, podman = tmp_path / "docker.sock", tmp_path / "podman.sock"
    monkeypatch.setattr(doctor_config, "_ENGINES", (docker, podman))
    if is_linked:
        docker.symlink_to(podman)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(podman))
        (found,) = doctor_config.suggest_sources(None)
    assert f'place = "docker:unix:{podman}"' in found.fix
    assert '"Podman" in docs/sources/docker.md' in found.fix


def test_doctor_passes_over_a_socket_in_a_closed_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor_config, "_ENGINES", (tmp_path / "podman.sock",))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "podman.sock"))
        with closed(tmp_path):
            assert list(doctor_config.suggest_sources(None)) == []


def test_doctor_hides_file_findings_from_other_users(ask: Doctor, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    found = [
        Finding("files.journal", Severity.WARNING, "cannot be read", ""),
        Finding("rights.net_admin", Severity.ERROR, "missing", ""),
    ]
    monkeypatch.setattr(doctor, "examine", lambda _: found)
    monkeypatch.setattr("os.geteuid", lambda: tmp_path.stat().st_uid + 1)
    said = ask.run("--no-config", "--state-directory", str(tmp_path), expect=77).output
    assert "[rights.net_admin]" in said
    assert "[files.journal]" not in said
    assert said.endswith("sudo minuteman doctor\n")


def test_doctor_gets_the_floating_addresses_and_does_not_turn_forwarding_on(ask: Doctor) -> None:
    host = ask(text='cluster = {insecure = true}\nhost = {floating = ["192.0.2.10", "2001:db8::10"]}').host
    assert host == HostSettings(floating=("192.0.2.10", "2001:db8::10"), ipv6=True, forward=False)
