"""Set-up steps, their rollback, and the undo journal."""

import json
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.journal import FILE_NAME, Journal, check_journal, namespace_id
from pyminuteman.host.steps import run_steps, undo_steps
from pyminuteman.node.parts.namespace_journal import NamespaceJournal


@dataclass
class Toy:
    name: str
    log: list[str]
    state: str = "wrong"
    fails: str = ""
    fixable: bool = True
    before: list[str] = field(default_factory=list)

    def check(self) -> Finding:
        severity = Severity.OK if self.state == "right" else Severity.ERROR
        return Finding(self.name, severity, f"it is {self.state}", "because", "turn it", self.fixable)

    def apply(self) -> None:
        self.log.append(f"+{self.name}")
        if self.fails == "apply":
            raise HostSetupError(self.name, "no", "try harder")
        self.before.append(self.state)
        if self.fails != "silently":
            self.state = "right"

    def undo(self) -> bool:
        self.log.append(f"-{self.name}")
        if self.fails == "undo":
            raise HostSetupError(self.name, "stuck")
        if not self.before:
            return False
        self.state = self.before.pop()
        return True


def test_only_needed_steps_are_applied() -> None:
    log: list[str] = []
    steps = [Toy("a", log), Toy("b", log, "right"), Toy("c", log, fixable=False), Toy("d", log)]
    assert [found.severity for found in run_steps(steps)] == ["ok", "ok", "error", "ok"]
    assert log == ["+a", "+d"]
    run_steps(steps)
    assert log == ["+a", "+d"]
    assert undo_steps(steps) == (["d", "a"], [])
    assert [step.state for step in steps] == ["wrong", "right", "wrong", "wrong"]


def test_a_warning_that_a_step_cannot_cure_rolls_nothing_back() -> None:
    class Makeshift(Toy):
        def check(self) -> Finding:
            return Finding("b", Severity.WARNING, "it limps", "because") if self.state == "right" else super().check()

    log: list[str] = []
    assert [found.severity for found in run_steps([Toy("a", log), Makeshift("b", log)])] == ["ok", "warning"]
    assert log == ["+a", "+b"]


@pytest.mark.parametrize("how", ["apply", "silently"])
def test_a_failed_step_rolls_back_only_this_runs_steps(how: str) -> None:
    log: list[str] = []
    steps = [Toy("a", log, "right"), Toy("b", log), Toy("c", log, fails=how), Toy("d", log)]
    with pytest.raises(HostSetupError) as caught:
        run_steps(steps)
    assert caught.value.step == "c"
    assert str(caught.value) == (
        "c: no; try harder" if how == "apply" else "c: still failing after the fix: it is wrong; turn it"
    )
    assert log == ["+b", "+c", "-c", "-b"]
    assert [step.state for step in steps] == ["right", "wrong", "wrong", "wrong"]


def test_a_failed_rollback_is_reported() -> None:
    log: list[str] = []
    steps = [Toy("a", log), Toy("b", log, fails="undo"), Toy("c", log, fails="apply")]
    with pytest.raises(HostSetupError, match="no; the rollback failed too: b: stuck; try harder"):
        run_steps(steps)
    assert log[-3:] == ["-c", "-b", "-a"]


def test_the_journal_keeps_the_first_value(tmp_path: Path) -> None:
    journal = Journal(tmp_path)
    journal.remember("1", "sysctl x", {"value": "0"})
    journal.remember("1", "sysctl x", {"value": "1", "more": "2"})
    journal.remember("2", "device", {})
    assert Journal(tmp_path).recall("1", "sysctl x") == {"value": "0", "more": "2"}
    assert (Journal(tmp_path).steps("1"), Journal(tmp_path).steps("2")) == (["sysctl x"], [])
    journal.forget("1", "sysctl x")
    journal.forget("1", "sysctl x")
    assert Journal(tmp_path).recall("1", "sysctl x") == {}
    assert [path.name for path in tmp_path.iterdir()] == [FILE_NAME]


def test_two_journal_writers_keep_each_others_entries(tmp_path: Path) -> None:
    daemon, doctor = Journal(tmp_path), Journal(tmp_path)
    doctor.remember("1", "sysctl x", {"value": "0"})
    daemon.remember("1", "device", {"minuteman": "absent"})
    assert Journal(tmp_path).steps("1") == ["device", "sysctl x"]
    doctor.forget("1", "device")
    daemon.remember("1", "firewall", {"engine": "nft"})
    assert Journal(tmp_path).steps("1") == ["firewall", "sysctl x"]
    (tmp_path / FILE_NAME).write_text("nonsense")
    daemon.forget("1", "sysctl x")
    assert Journal(tmp_path).steps("1") == ["firewall"]


def test_a_journal_of_an_earlier_boot_is_ignored(tmp_path: Path) -> None:
    Journal(tmp_path).remember("1", "device", {"minuteman": "absent"})
    document = json.loads((tmp_path / FILE_NAME).read_text())
    (tmp_path / FILE_NAME).write_text(json.dumps(document | {"boot": "another"}))
    assert Journal(tmp_path).recall("1", "device") == {}


BOOT = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
NO_JOURNAL = ["", "{", "[]", "\0", "[" * 100_000, '{"version": 2}', f'{{"version": 1, "boot": "{BOOT}", "changes": [1]}}']


@pytest.mark.parametrize("text", NO_JOURNAL, ids=range(len(NO_JOURNAL)))
def test_an_invalid_journal_is_set_aside(tmp_path: Path, text: str, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / FILE_NAME
    path.write_text(text)
    looked = check_journal(tmp_path)
    assert (looked.severity, looked.fixable, path.read_text(), caplog.messages) == ("warning", True, text, [])
    journal = Journal(tmp_path)
    assert (tmp_path / f"{FILE_NAME}.damaged").read_text() == text
    assert caplog.messages == [journal.problem]
    assert "is set aside as host-undo.json.damaged" in journal.problem
    journal.remember("1", "device", {"minuteman": "absent"})
    assert Journal(tmp_path).recall("1", "device") == {"minuteman": "absent"}
    assert len(caplog.messages) == 1
    assert (check_journal(tmp_path).severity, "was set aside" in check_journal(tmp_path).what) == ("info", True)


@pytest.mark.parametrize("make", [os.mkfifo, os.mkdir, lambda path: path.symlink_to(path)], ids=["pipe", "directory", "loop"])
def test_a_journal_opens_whatever_kind_of_file_is_there(tmp_path: Path, make: Callable[[Path], None]) -> None:
    make(tmp_path / FILE_NAME)
    journal = Journal(tmp_path)
    assert journal.problem
    journal.remember("1", "device", {"minuteman": "absent"})
    assert Journal(tmp_path).recall("1", "device") == {"minuteman": "absent"}


def test_an_unmovable_journal_falls_back_to_memory(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).mkdir()
    (tmp_path / f"{FILE_NAME}.damaged" / "full").mkdir(parents=True)
    journal = Journal(tmp_path)
    assert "it cannot be set aside either (Directory not empty)" in journal.problem
    journal.remember("1", "device", {"minuteman": "absent"})
    assert journal.recall("1", "device") == {"minuteman": "absent"}


def test_an_unwritable_journal_raises(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "missing")
    with pytest.raises(HostSetupError, match=r"cannot be written: No such file.*create the state directory"):
        journal.remember("1", "device", {"minuteman": "absent"})
    assert journal.recall("1", "device") == {}


def test_a_journal_without_a_directory_is_kept_in_memory() -> None:
    journal = Journal()
    journal.remember("1", "device", {"minuteman": "absent"})
    assert journal.recall("1", "device") == {"minuteman": "absent"}


def test_namespace_id_is_independent_of_the_path() -> None:
    assert namespace_id(None) == namespace_id("/proc/self/ns/net")
    with pytest.raises(HostSetupError, match="network namespace /no/such cannot be opened: No such file"):
        namespace_id("/no/such")


def test_findings_as_plain_data() -> None:
    found = Finding("a.b", Severity.WARNING, "what", "why", "fix", fixable=True)
    assert found.plain() == {"id": "a.b", "severity": "warning", "what": "what", "why": "why", "fix": "fix", "fixable": True}
    assert [Finding("a", severity, "", "").ok for severity in Severity] == [True, True, False, False]
    assert str(HostSetupError("device", "no")) == "device: no"


def test_a_journal_that_was_damaged_once_keeps_what_others_write_later(tmp_path: Path) -> None:
    daemon = Journal(tmp_path)
    daemon.remember("1", "first", {"a": "0"})
    (tmp_path / FILE_NAME).write_text("{")
    daemon.remember("1", "second", {"b": "0"})
    Journal(tmp_path).remember("1", "doctor", {"c": "0"})
    daemon.remember("1", "third", {"d": "0"})
    assert Journal(tmp_path).steps("1") == ["doctor", "first", "second", "third"]


def test_a_new_container_does_not_wait_for_the_disk(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(os, "fsync", lambda _descriptor: pytest.fail("it waits"))
    path = tmp_path / "7.journal"
    path.touch()  # as after a power cut
    NamespaceJournal(path).remember("7", "device", {"vips": "absent"})
    assert NamespaceJournal(path).recall("7", "device") == {"vips": "absent"}
    assert not caplog.records
