"""The host's set-up and ``vips apply`` let idle connections outlast TCP's keepalives, unless the timeout is not theirs."""

import subprocess
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyminuteman import VIP, Backend, open_node
from pyminuteman.cli.root import root
from pyminuteman.doctor.diagnosis import HostCheckOptions, examine, fix, undo
from pyminuteman.host.journal import Journal
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.ipvs import Service
from tests.support.kernel import ipvsadm

pytestmark = pytest.mark.kernel

SERVICE = "ipvsadm -A -t 198.18.0.1:80"
WEB = Service.tcp("198.18.0.1", 80).key


def timeout() -> int:
    return int(ipvsadm("-L", "--timeout").split()[-3])


def shell(line: str) -> None:
    subprocess.run(["sh", "-ec", line], check=True)


@pytest.mark.parametrize(
    ("before", "seconds", "afterwards"),
    [
        ("true", 8100, 900),
        ("sysctl -w net.ipv4.tcp_keepalive_time=600", 8100, 900),
        ("sysctl -w net.ipv4.tcp_keepalive_time=16000", 18000, 900),
        ("ipvsadm --set 60 0 0", 60, 60),
        ("ipvsadm --set 8100 0 0", 8100, 8100),
        (f"ip link add minuteman type dummy; ip address add 198.18.0.1 dev minuteman; {SERVICE}", 8100, 900),
        (SERVICE, 900, 900),
        ("ipvsadm -A -f 7", 900, 900),
    ],
    ids=[
        "usual",
        "early keepalive",
        "late keepalive",
        "shorter",
        "same",
        "our leftover",
        "another's service",
        "another's mark",
    ],
)
def test_only_the_default_of_a_table_that_is_ours_is_raised(tmp_path: Path, before: str, seconds: int, afterwards: int) -> None:
    shell(before)
    options = HostCheckOptions(state_directory=tmp_path)
    fix(options)
    assert timeout() == seconds
    undo(options)
    assert timeout() == afterwards


def test_doctor_shows_the_step_and_the_undo_spares_a_later_choice(tmp_path: Path) -> None:
    options = HostCheckOptions(state_directory=tmp_path)

    def is_fixable() -> list[bool]:
        return [finding.fixable for finding in examine(options) if finding.id == "host.idle_timeout"]

    assert (is_fixable(), timeout()) == ([True], 900)
    fix(options)
    assert is_fixable() == [False]
    ipvsadm("--set", "3600", "0", "0")
    undo(options)
    assert timeout() == 3600


def test_an_audit_raises_it_once_the_other_program_has_gone_and_then_leaves_it_alone() -> None:
    shell(f"{SERVICE}; ipvsadm -A -t 203.0.113.9:443")
    with HostSetup(HostSettings(announce="none", masquerade="none", portmap_bypass=False), journal=Journal()) as setup:
        audit = partial(setup.audit, [WEB.address], [WEB])
        setup.set_up()
        audit()
        assert timeout() == 900
        ipvsadm("-D", "-t", "203.0.113.9:443")
        assert (audit(), timeout()) == (False, 8100)
        ipvsadm("--set", "900", "0", "0")
        audit()
        assert timeout() == 900


@pytest.mark.parametrize("announce", ["address", "route", "none"])
def test_a_node_knows_the_services_of_its_last_run(tmp_path: Path, announce: str) -> None:
    for own, seconds in (900, 900), (0, 8100):
        settings = {"host": {"announce": announce}, "ipvs": {"tcp_timeout_seconds": own, "managed": ["198.18.0.0/15"]}}
        with open_node(state_directory=tmp_path, settings=settings) as node:
            node.set_vips([VIP.tcp(WEB.address, 80, [Backend("10.0.0.5", 80)])])
            assert timeout() == seconds
        assert "198.18.0.1:80" in ipvsadm("-Sn")


@pytest.mark.parametrize(
    ("before", "words", "seconds"),
    [("true", [], 8100), (SERVICE, [], 8100), ("true", ["--dry-run"], 900), ("ipvsadm -A -t 203.0.113.9:443", [], 900)],
    ids=["usual", "our leftover", "dry run", "another's service"],
)
def test_vips_apply_does_the_same(tmp_path: Path, monkeypatch, before: str, words: list[str], seconds: int) -> None:
    monkeypatch.setattr("pyminuteman.cli.vips.ownership.STATE_DIRECTORY", tmp_path / "state")
    (tmp_path / "web.toml").write_text('[[vip]]\nlisten = "tcp://198.18.0.1:80"\nbackend = ["10.0.0.5:80"]\n')
    shell(before)
    done = CliRunner().invoke(root, ["vips", "apply", f"--source=file:{tmp_path}/web.toml", *words])
    assert (done.exit_code, timeout()) == (0, seconds), done.output
    undo(HostCheckOptions(state_directory=tmp_path / "state"))
    assert timeout() == 900
