"""A fault of this host voids the failures that it can explain, and no others."""

import errno
import os
from pathlib import Path

import pytest
import trio
import trio.testing

from pyminuteman.controller.event_log import EventLog
from pyminuteman.health.checks import CheckFailed, CommandCheck, failure_of
from pyminuteman.health.faults import host_tables, this_host
from pyminuteman.health.faults.host_faults import (
    BY_ERRNO,
    CONNTRACK,
    NEIGHBOURS_IPV6,
    Fault,
    HostFaults,
    Table,
    has_lost_packets,
)
from pyminuteman.health.results import NOT_MADE, Result
from pyminuteman.health.running.attempts import attempt, failed, timed_out
from pyminuteman.node.tasks.host_fault_watch import host_fault_problems, watch_host_faults


class Host:
    """A conntrack table and a clock, which the test sets."""

    def __init__(self) -> None:
        self.table = Table(1000, 1000, 7)
        self.now = 100.0
        self.readings = 0

    def read(self) -> dict[Fault, Table]:
        self.readings += 1
        return {CONNTRACK: self.table}


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    made = Host()
    monkeypatch.setattr(this_host, "read_tables", made.read)
    monkeypatch.setattr(this_host, "monotonic", lambda: made.now)
    monkeypatch.setattr(this_host, "_thread", this_host._OfThread())
    return made


@pytest.mark.parametrize(
    ("before", "table", "is_fresh", "expected"),
    [
        pytest.param(Table(990, 1000, 5), Table(1000, 1000, 5), True, False, id="full, but nothing is lost"),
        pytest.param(Table(990, 1000, 5), Table(1000, 1000, 6), True, True, id="drops"),
        pytest.param(Table(990, 1000, 5), Table(10, 1000, 6), True, True, id="was full in between"),
        pytest.param(Table(990, 1000, 5), Table(10, 1000, 6), False, False, id="was full long ago"),
        pytest.param(Table(10, 1000, 5), Table(950, 1000, 6), False, True, id="has filled since an old reading"),
        pytest.param(Table(1000, 1000, 0, 0), Table(1000, 1000, 0, 20), True, False, id="evicts a little"),
        pytest.param(Table(1000, 1000, 0, 0), Table(1000, 1000, 0, 500), True, True, id="evicts much"),
        pytest.param(Table(1000, 1000, 2**32 - 1), Table(1000, 1000, 0), True, False, id="a counter wraps"),
        pytest.param(None, Table(1000, 1000, 3), False, True, id="first reading"),
        pytest.param(None, Table(1000, 1000, 0), False, False, id="first reading without drops"),
        pytest.param(None, Table(10, 1000, 3), False, False, id="first reading with old drops"),
        pytest.param(None, Table(1000, 1000, None), False, True, id="no counters, and full"),
        pytest.param(None, Table(990, 1000, None), False, False, id="no counters, and busy"),
        pytest.param(None, Table(990, 0, None), False, False, id="no limit"),
    ],
)
def test_a_table_is_at_fault_while_it_loses_packets(before: Table | None, table: Table, is_fresh: bool, expected: bool) -> None:
    assert has_lost_packets(before, table, 1.0, is_fresh=is_fresh) is expected


def test_a_loss_explains_only_the_checks_that_it_may_have_hit() -> None:
    faults = HostFaults()
    faults.note_tables({CONNTRACK: Table(1000, 1000, 1)}, 9.0, 10.0)
    assert faults.full_table(10.1) == CONNTRACK  # nothing newer is known
    faults.note_tables({CONNTRACK: Table(1000, 1000, 1)}, 11.0, 12.0)
    assert (faults.full_table(9.5), faults.full_table(11.0)) == (CONNTRACK, None)
    assert (faults.present(12.0), faults.present(30.0)) == ([CONNTRACK], [])


def test_silence_counts_again_when_the_table_stops_dropping(host: Host) -> None:
    assert timed_out(1.0, 1.0)[:2] == (None, f"{NOT_MADE}: {CONNTRACK.what}")
    host.now += 2
    assert timed_out(1.0, 1.0).result is Result.SILENT


def test_an_answer_counts_while_the_table_is_full(host: Host) -> None:
    assert timed_out(1.0, 1.0).result is None
    assert failed(failure_of(OSError(errno.ECONNREFUSED, ""), "127.0.0.1", 80), 0.1).result is Result.REFUSED
    assert failed(CheckFailed("answered 503"), 0.1).result is Result.FAILED
    assert host.readings == 1


@pytest.mark.trio
async def test_a_failed_command_is_void_only_while_the_table_is_full(host: Host) -> None:
    assert (await attempt(CommandCheck(("/bin/true",)), 60)).result is Result.PASSED
    assert host.readings == 0
    assert (await attempt(CommandCheck(("/bin/false",)), 60)).result is None
    host.now += 100
    assert (await attempt(CommandCheck(("/bin/false",)), 60)).result is Result.FAILED


def test_failures_share_a_reading(host: Host) -> None:
    for _ in range(1000):
        host.now += 0.001
        timed_out(1.0, 1.0)
    assert host.readings == 4


@pytest.mark.parametrize("code", BY_ERRNO)
def test_an_error_of_this_host_is_void_and_named(host: Host, code: int) -> None:
    host.table = Table(10, 1000, 0)
    assert failed(failure_of(OSError(code, os.strerror(code)), "127.0.0.1", 80), 0.0).result is None
    assert this_host.present_faults() == [BY_ERRNO[code]]


@pytest.mark.usefixtures("host")
def test_a_datagram_that_the_full_table_drops_is_not_blamed_on_the_firewall() -> None:
    assert failed(OSError(errno.EPERM, ""), 0.0).result is None
    assert this_host.present_faults() == [CONNTRACK]


def test_the_status_names_a_fault_while_it_lasts(host: Host) -> None:
    """No check runs here."""
    events = EventLog()
    host.table = host.table._replace(drops=0)

    async def pass_seconds(seconds: int, drops: int) -> None:
        for _ in range(seconds):
            host.now += 1
            host.table = host.table._replace(drops=(host.table.drops or 0) + drops)
            await trio.sleep(1)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch_host_faults, events)
            await pass_seconds(5, drops=0)
            assert not list(host_fault_problems())
            await pass_seconds(30, drops=1)
            assert [(kind, "nf_conntrack_max" in text) for kind, text in host_fault_problems()] == [("host", True)]
            await pass_seconds(15, drops=0)
            assert not list(host_fault_problems())
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert [(event.kind, "has ended" in event.text) for event in events.since(0)] == [("host", False), ("host", True)]


def test_the_kernels_files_are_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host_tables, "_STATISTICS", tmp_path)
    monkeypatch.setattr(host_tables, "_SYSCTLS", tmp_path)
    assert host_tables.read_tables() == {}
    for name, text in {
        "nf_conntrack": "entries insert_failed drop early_drop\n0400 02 12 01\n0400 00 01 0a\n",
        "netfilter/nf_conntrack_count": "1024\n",
        "netfilter/nf_conntrack_max": "1024\n",
        "ndisc_cache": "entries table_fulls\n10 01\n10 02\n",
        "ipv6/neigh/default/gc_thresh3": "16\n",
        "arp_cache": "",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert host_tables.read_tables() == {CONNTRACK: Table(1024, 1024, 17, 11), NEIGHBOURS_IPV6: Table(16, 16, 3)}
