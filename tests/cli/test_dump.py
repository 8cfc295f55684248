"""``minuteman dump``: what is in the archive, and what happens to parts that cannot be collected."""

import json
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.cli.dump import parts as dump_parts
from pyminuteman.cli.dump import verb as dump
from pyminuteman.cli.dump.collector import MAX_PART_BYTES, Absent, Part, PartResult, collect, limited, scrubbed
from pyminuteman.doctor.diagnosis import HostCheckOptions
from pyminuteman.ipvs import NotPermitted
from tests.api.running import Running
from tests.cli.conftest import Console
from tests.support.cli.dumps import (
    contents,
    quick,  # noqa: F401 - a fixture
)
from tests.support.tools import needs, root
from tests.support.waiting import PATIENCE_SECONDS

DUMP = ("dump", "--timeout", f"{PATIENCE_SECONDS:g}")


@needs(root())  # only root may list the packet filter's rules
@pytest.mark.usefixtures("quick")
def test_dump_contains_all_parts(cli: Console, tmp_path: Path) -> None:
    running, config = Running(tmp_path / "api.sock"), tmp_path / "config.toml"
    config.write_text("[cluster]\ninsecure = true\n")
    cli.load("-A -t 11.0.0.1:80 -s rr\n-a -t 11.0.0.1:80 -r 10.0.0.5:8080 -m -w 2\n")
    try:
        running.double.events.add("sync", "an event")
        done = cli(
            *DUMP, "--output", str(tmp_path / "d.tar.gz"), "--connections", "5", "--socket", str(running.path),
            "--config", str(config), group="",
        )  # fmt: skip
    finally:
        running.end()
    assert done.stdout == f"{tmp_path}/d.tar.gz\n"
    assert (tmp_path / "d.tar.gz").stat().st_mode & 0o777 == 0o600
    files, manifest = contents(tmp_path / "d.tar.gz")
    assert manifest["daemon"] == {"answers": True, "reason": ""}
    assert json.loads(files["api/status.json"])["node"]["name"] == "one"
    assert json.loads(files["api/events.json"])["events"][0]["text"] == "an event"
    assert "minuteman_build_info" in files["api/metrics.txt"]
    for name in ("members", "topology", "backends", "statistics", "vips", "config"):
        assert json.loads(files[f"api/{name}.json"])
    assert files["ipvs/rules.txt"].splitlines() == [
        "-A -t 11.0.0.1:80 -s rr",
        "-a -t 11.0.0.1:80 -r 10.0.0.5:8080 -m -w 2",
    ]
    assert json.loads(files["ipvs/statistics.json"])["service"][0]["statistics"]["connections"] == 0
    assert files["ipvs/proc/ip_vs_conn.txt"].splitlines()[-1] == "# cut after 5 lines"
    assert len(files["ipvs/proc/ip_vs_conn.txt"].splitlines()) == 6
    assert files["sysctl/ipvs.txt"] == "net.ipv4.vs.conntrack = 1\n"
    assert manifest["parts"]["sysctl/conntrack.txt"]["state"] == "absent"
    assert manifest["parts"]["ipvs/proc/ip_vs.txt"]["state"] == "absent"
    assert json.loads(files["versions.json"])["python"]
    assert set(json.loads(files["versions.json"])["packages"]) >= {"pyminuteman", "trio", "cffi", "msgpack"}
    found = json.loads(files["doctor.json"])["findings"]
    assert (found[0]["id"], found[0]["severity"]) == ("config", "ok")
    assert {item["id"] for item in found[1:]} == {"config.remark"}


@pytest.fixture
def asked(quick: Path, monkeypatch: pytest.MonkeyPatch) -> list[HostCheckOptions]:  # noqa: F811
    """What doctor is asked to look at."""
    del quick
    checked: list[HostCheckOptions] = []
    monkeypatch.setattr("pyminuteman.doctor.diagnosis.examine", lambda check_options: checked.append(check_options) or [])
    return checked


def test_dump_runs_doctor_with_the_configuration(cli: Console, tmp_path: Path, asked: list[HostCheckOptions]) -> None:
    config = tmp_path / "config.toml"
    config.write_text(
        '[cluster]\nname = "east"\ninsecure = true\n[node]\nbind = "127.0.0.1:7000"\nstate_directory = "/var/lib/other"\n'
        '[host]\ndevice = "vips0"\nmasquerade = "nft"\n[api]\nsocket = "/run/other.sock"\n'
    )
    words = (*DUMP, "--config", str(config))
    cli(*words, "--output", str(tmp_path / "1"), group="", expect=4)
    (check_options,) = asked
    assert (check_options.host.device, check_options.host.masquerade, check_options.cluster) == ("vips0", "nft", "east")
    assert (check_options.bind, check_options.insecure) == (Endpoint("127.0.0.1", 7000), True)
    assert (check_options.state_directory, check_options.api_socket) == (Path("/var/lib/other"), Path("/run/other.sock"))
    none = str(tmp_path / "none")
    cli(*words, "--output", str(tmp_path / "2"), "--device", "minuteman", "--socket", none, group="", expect=4)
    assert (asked[1].host.device, asked[1].cluster, asked[1].api_socket) == ("minuteman", "east", Path(none))
    files, _ = contents(tmp_path / "2")
    assert [finding["id"] for finding in json.loads(files["doctor.json"])["findings"] if finding["severity"] == "ok"] == [
        "config"
    ]


def test_dump_reports_an_invalid_configuration_and_checks_defaults(
    cli: Console, tmp_path: Path, asked: list[HostCheckOptions], monkeypatch: pytest.MonkeyPatch
) -> None:
    config = tmp_path / "config.toml"
    (option,) = (parameter for parameter in dump.dump_command.params if parameter.name == "configured")
    monkeypatch.setattr(option, "default", config)
    found = []
    for number, text in enumerate((None, "[node]\nnmae = 1\n")):
        if text is not None:
            config.write_text(text)
        target = tmp_path / f"{number}.tar.gz"
        cli(*DUMP, "--output", str(target), "--socket", str(tmp_path / "none"), group="", expect=4)
        found += json.loads(contents(target)[0]["doctor.json"])["findings"]
    assert [(item["id"], item["severity"]) for item in found] == [("config", "info"), ("config", "error")]
    usual = HostCheckOptions(state_directory=Path("/var/lib/minuteman"), api_socket=tmp_path / "none")
    assert asked == [usual, usual]


@pytest.mark.usefixtures("quick")
def test_dump_works_without_the_daemon(cli: Console, tmp_path: Path) -> None:
    target = tmp_path / "d.tar.gz"
    done = cli(*DUMP, "--output", str(target), "--socket", str(tmp_path / "none"), group="", expect=4)
    assert "without the daemon's part: no daemon runs here" in done.stderr
    files, manifest = contents(target)
    assert not manifest["daemon"]["answers"]
    assert manifest["parts"]["api/status.json"]["reason"].startswith("no daemon runs here")
    assert manifest["parts"]["api/metrics.txt"]["reason"].startswith("not asked for: no daemon runs here")
    assert "sysctl/ipvs.txt" in files


@pytest.mark.usefixtures("quick")
def test_dump_reports_permission_errors(cli: Console, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_netns: str | None) -> Any:
        raise NotPermitted(1, "GET_INFO")

    monkeypatch.setattr(cli, "_open", refuse)
    target = tmp_path / "d.tar.gz"
    done = cli(*DUMP, "--output", str(target), "--socket", str(tmp_path / "none"), group="", expect=4)
    assert "ipvs/rules.txt: " in done.stderr
    assert contents(target)[1]["parts"]["ipvs/rules.txt"]["reason"] == str(NotPermitted(1, "GET_INFO"))


def test_dump_overwrites_nothing(cli: Console, tmp_path: Path) -> None:
    target = tmp_path / "d.tar.gz"
    target.write_text("mine")
    (tmp_path / "link").symlink_to(tmp_path / "elsewhere")
    for path in (target, tmp_path / "link", tmp_path / "no/such"):
        assert "name another with --output" in cli(*DUMP, "--output", str(path), group="", expect=78).stderr
    assert target.read_text() == "mine"
    assert not (tmp_path / "elsewhere").exists()


def test_a_timed_out_part_does_not_block_the_dump(cli: Console, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    never = threading.Event()
    parts = [Part("slow.txt", lambda: str(never.wait()), 0.05), Part("fast.txt", lambda: "x", PATIENCE_SECONDS)]
    monkeypatch.setattr(dump, "host_parts", lambda *_, **__: parts)
    monkeypatch.setattr(dump, "api_parts", lambda *_: [])
    try:
        done = cli(*DUMP, "--output", str(tmp_path / "d"), group="", expect=4)
    finally:
        never.set()
    assert "slow.txt: not done within 0.05 s" in done.stderr
    files, _ = contents(tmp_path / "d")
    assert files["fast.txt"] == "x"


def collected(read: Callable[[], str]) -> PartResult:
    return collect(Part("a", read, PATIENCE_SECONDS))


def test_collecting_dump_parts() -> None:
    def fail(error: Exception) -> str:
        raise error

    assert collected(lambda: fail(Absent("none here"))).state == "absent"
    assert collected(lambda: fail(FileNotFoundError(2, "No such file"))).state == "absent"
    assert collected(lambda: fail(PermissionError(13, "Permission denied"))).reason == "[Errno 13] Permission denied"
    assert collected(lambda: fail(KeyError("x"))).reason == "KeyError('x')"
    cut = collected(lambda: "x" * (MAX_PART_BYTES + 1))
    assert cut.truncated
    assert len(cut.content) == MAX_PART_BYTES
    assert list(limited(["a\n", "b\n"], 2)) == ["a\n", "b\n"]
    assert scrubbed('"http://bob:secret@etcd:2379/x" tcp://11.0.0.1:80') == '"http://***@etcd:2379/x" tcp://11.0.0.1:80'


def test_dump_of_program_output() -> None:
    assert "LOOPBACK" in dump_parts._program(["ip", "address", "show", "dev", "lo"])
    with pytest.raises(Absent, match="there is no nonesuch on this machine"):
        dump_parts._program(["nonesuch"])
    with pytest.raises(Absent, match="does not exist"):
        dump_parts._program(["ip", "address", "show", "dev", "nonesuch0"])


def test_dump_keeps_the_tail_of_a_log(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_bytes(b"first\n" * 200_000 + b"last \xff\n")
    text = dump_parts._tail(log)
    head, _, rest = text.partition("\n")
    assert head == f"# without its first {log.stat().st_size - (1 << 20)} bytes"
    assert len(rest.encode("utf-8", "replace")) == (1 << 20) + 2  # what is no UTF-8 is told so
    assert rest.endswith("last \N{REPLACEMENT CHARACTER}\n")
    log.write_text("short\n")
    assert dump_parts._tail(log) == "short\n"
    assert collected(lambda: dump_parts._tail(tmp_path / "none")).state == "absent"
