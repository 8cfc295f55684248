"""Labels and tags cannot make ``minuteman vips apply`` take what belongs to the host or to another program."""

import os
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result

from pyminuteman.cli.application import Application
from pyminuteman.cli.root import root
from pyminuteman.cli.vips.sources import SourcePlace, SourceSet
from pyminuteman.cli.vips.watch import WatchCommand
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.ipvs import Service
from pyminuteman.sources import kinds
from pyminuteman.sources.file import FileSource
from pyminuteman.vips.table.desired import DesiredTable
from tests.support.kernel import ipvsadm
from tests.support.waiting import until_async

pytestmark = pytest.mark.kernel

HOST = """
ip link add lan up type dummy
ip address add 10.9.0.1/24 dev lan; ip address add 10.9.0.2/24 dev lan; ip address add fd09::1/64 dev lan nodad
ip address add 10.8.0.1/32 dev lo; ip route add local 10.7.0.0/24 dev lo
ip link add minuteman up type dummy
ip address add 203.0.113.1/32 dev minuteman scope host; ip route add local 203.0.113.2 dev minuteman
"""
UNUSED = "tcp://192.0.2.7:80"


def shell(line: str) -> None:
    subprocess.run(["sh", "-ec", line], check=True)


def existing(place: str, scheduler: str = "wlc") -> str:
    """Add a service that the record does not have, and return the table."""
    shell(f"ipvsadm -A -t {place} -s {scheduler}; ipvsadm -a -t {place} -r 10.9.0.101:80 -m")
    return ipvsadm("-Sn")


def tags(_spec: object) -> FileSource:
    """A source with the least trust, like Consul, that the test writes as a file."""
    return FileSource(Path(os.environ["TAGS"]))


def put(*listen: str, backend: str = "10.9.0.100:80") -> None:
    path = Path(os.environ["TAGS"])
    vips = (f'[[vip]]\nlisten = "{place}"\nbackend = ["{"[fd09::9]:80" if "[" in place else backend}"]\n' for place in listen)
    path.with_suffix(".new").write_text("".join(vips))
    path.with_suffix(".new").replace(path)


@pytest.fixture(autouse=True)
def _host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TAGS", str(tmp_path / "tags.toml"))
    monkeypatch.setitem(kinds._kinds, "tags", kinds.Kind(f"{__name__}:tags"))
    monkeypatch.setitem(kinds.KINDS, "tags", f"{__name__}:tags")
    monkeypatch.setattr("pyminuteman.host.applied._ROOT", tmp_path / "applied")
    monkeypatch.setattr("pyminuteman.cli.vips.ownership.STATE_DIRECTORY", tmp_path / "state")
    shell(HOST)


def apply(*words: str, source: str = "tags:x", expect: int = 0) -> Result:
    done = CliRunner().invoke(root, ["vips", "apply", f"--source={source}", "--yes", *words])
    assert done.exit_code == expect, (done.output, done.exception)
    return done


def services() -> set[str]:
    return {line.split()[2] for line in ipvsadm("-Sn").splitlines()}


def test_a_tag_gets_no_address_of_the_host_but_a_file_and_a_scope_do() -> None:
    taken = ["10.9.0.1:22", "10.9.0.2:22", "[fd09::1]:22", "10.8.0.1:22", "10.7.0.5:22", "127.0.0.53:53", "[::1]:22"]
    free = {"192.0.2.7:80", "203.0.113.1:80", "203.0.113.2:80", "[fd77::1]:80"}
    put(*(f"tcp://{place}" for place in (*taken, *free)), "udp://10.9.0.1:53")
    said = apply(expect=4).stderr
    assert services() == free
    assert said.count("To allow that, define the VIP in a file, or give a --scope") == len(taken) + 1
    put("tcp://10.9.0.1:22")
    apply("--scope=10.9.0.1/32")
    put("tcp://10.9.0.2:22")
    apply(source=f"file:{os.environ['TAGS']}")
    assert services() == free | {"10.9.0.1:22", "10.9.0.2:22"}


@pytest.mark.parametrize(
    ("place", "scheduler", "claimed"),
    [
        ("192.0.2.9:443", "wlc", "192.0.2.9:443"),
        ("192.0.2.9:443", "wlc", "192.0.2.9:22"),
        ("198.18.0.9:443", "rr", "198.18.0.9:443"),
    ],
)
def test_a_service_of_another_program_stays_although_the_host_lacks_its_address(
    place: str, scheduler: str, claimed: str
) -> None:
    before = existing(place, scheduler)
    put(f"tcp://{claimed}", UNUSED)
    for _ in range(2):
        assert "another program's service" in apply(expect=4).stderr
        assert before in ipvsadm("-Sn")
        assert services() == {place, "192.0.2.7:80"}


def test_a_name_does_not_lead_to_a_service_of_another_program() -> None:
    Path(os.environ["TAGS"]).write_text('[[vip]]\nname = "web"\nport = 80\nbackend = ["10.9.0.100:80"]\n')
    place = apply("--dry-run").stdout.split()[2]
    before = existing(place, "rr")
    apply(expect=4)
    assert ipvsadm("-Sn") == before


def test_a_daemons_service_stays() -> None:
    before = existing("203.0.113.1:80")
    with HostSetup(HostSettings()) as setup:
        setup.before_ipvs(["203.0.113.1"], [Service.tcp("203.0.113.1", 80)])
    put("tcp://203.0.113.1:80")
    apply(expect=4)
    assert ipvsadm("-Sn") == before


def test_a_tag_cannot_get_a_service_by_copying_it() -> None:
    existing("192.0.2.9:443")
    put(UNUSED)
    apply()
    existing("198.18.0.9:443")
    put("tcp://192.0.2.9:443", "tcp://198.18.0.9:443", backend="10.9.0.101:80")
    assert apply(expect=4).stderr.count("left out") == 2


@pytest.mark.parametrize(
    ("place", "first"),
    [
        ("203.0.113.1:80", "10.9.0.102:80"),
        ("198.18.0.1:80", "10.9.0.102:80"),
        ("192.0.2.7:80", "10.9.0.101:80"),
        ("", "10.9.0.101:80"),
    ],
    ids=["on the device", "in the usual range", "unchanged", "new"],
)
def test_our_services_follow_their_tags_also_if_they_are_older_than_the_record(place: str, first: str) -> None:
    if place:
        existing(place)
    for backend in first, "10.9.0.103:80":
        put(f"tcp://{place}" if place else UNUSED, backend=backend)
        apply()
        assert [line.split()[4] for line in ipvsadm("-Sn").splitlines()[1:]] == [backend]


@pytest.mark.trio
async def test_a_watcher_decides_anew_when_the_tags_or_the_host_change(capsys: pytest.CaptureFixture[str]) -> None:
    async def becomes(holds: Callable[[], bool]) -> None:
        await until_async(holds, lambda: ipvsadm("-Sn") + capsys.readouterr().err)

    put(UNUSED, "tcp://192.0.2.8:80", "tcp://192.0.2.8:22", "tcp://10.9.0.1:22")
    command = WatchCommand(Application(), SourceSet([SourcePlace("tags:x")]), DesiredTable(), yes=True, audit_seconds=0.3)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(command.run)
        await becomes(lambda: services() == {"192.0.2.7:80", "192.0.2.8:80", "192.0.2.8:22"})
        assert " 8100 " in ipvsadm("-L", "--timeout")
        existing("192.0.2.9:443")
        put(
            UNUSED,
            "tcp://192.0.2.8:80",
            "tcp://192.0.2.8:22",
            "tcp://10.9.0.1:22",
            "tcp://192.0.2.9:443",
            backend="10.9.0.102:80",
        )
        await becomes(lambda: ipvsadm("-Sn").count("10.9.0.102") == 3)
        shell("ip address add 192.0.2.8/32 dev lan")
        await becomes(lambda: services() == {"192.0.2.7:80", "192.0.2.8:80", "192.0.2.9:443"})
        os.kill(os.getpid(), signal.SIGTERM)
    assert "-a -t 192.0.2.9:443 -r 10.9.0.101:80 -m -w 1" in ipvsadm("-Sn")
    assert capsys.readouterr().err.count("left out: tcp://10.9.0.1:22") == 1
    put(UNUSED, backend="10.9.0.103:80")
    await trio.to_thread.run_sync(apply)
    assert "10.9.0.103" in ipvsadm("-Sn")
