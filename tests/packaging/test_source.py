"""The source distribution: enough to build all else from it, which `make dist` does, and nothing that is for developers."""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
from pathlib import Path

from tests.packaging.conftest import ROOT


def test_the_sdist_has_no_tests(source: Path) -> None:
    with tarfile.open(source) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    assert {"csrc/pmm_ipvs.h", "tools/build_backend.py", "contrib/systemd/minuteman.service", "CHANGELOG.md"} <= names
    assert not [name for name in names if name.startswith("tests") or "/test_" in name]


def test_a_build_without_headers_names_all_packages_at_once() -> None:
    words = [sys.executable, ROOT / "csrc/modules.py"]
    hidden = os.environ | {"PKG_CONFIG_LIBDIR": "/nonexistent", "PKG_CONFIG_PATH": ""}
    done = subprocess.run(words, capture_output=True, text=True, check=False, env=hidden)
    assert done.returncode == 1
    assert "apt-get install libnl-3-dev libnl-genl-3-dev libssl-dev python3-dev" in done.stderr
