"""Makes ``minuteman dump`` quick, and reads its archive."""

import json
import tarfile
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.cli.dump import parts as dump_parts


def contents(path: Path) -> tuple[dict[str, str], dict[str, Any]]:
    """Files of the archive without their directory, and the parts of its manifest by name."""
    with tarfile.open(path) as archive:
        assert all(entry.isfile() and entry.mode == 0o600 for entry in archive)
        found = {entry.name.partition("/")[2]: archive.extractfile(entry).read().decode() for entry in archive}  # type: ignore[union-attr]
    manifest = json.loads(found["MANIFEST.json"])
    assert set(found) - {"MANIFEST.json"} == {part["name"] for part in manifest["parts"] if part["state"] == "ok"}
    return found, manifest | {"parts": {part["name"]: part for part in manifest["parts"]}}


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """A /proc of our own, and a doctor that finds nothing: what it finds is tested elsewhere."""
    proc = tmp_path / "proc"
    (proc / "net").mkdir(parents=True)
    (proc / "net/ip_vs_conn").write_text("Pro FromIP\n" + "TCP 0A000001\n" * 20)
    (proc / "sys/net/ipv4/vs").mkdir(parents=True)
    (proc / "sys/net/ipv4/vs/conntrack").write_text("1\n")
    monkeypatch.setattr(dump_parts, "PROC", proc)
    monkeypatch.setattr("pyminuteman.doctor.diagnosis.examine", lambda _check_options: [])
    return proc
