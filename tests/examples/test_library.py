"""examples/library.py, and with it the types of the library as its users see them."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import ROOT

pytestmark = pytest.mark.dev_tools

PROGRAM = ROOT / "examples/library.py"


def test_the_example_works_as_documented() -> None:
    done = subprocess.run([sys.executable, PROGRAM], capture_output=True, text=True, check=True, timeout=60)
    silent, service, destination, last = done.stdout.splitlines()
    assert "left out: " in silent
    assert "Connection refused" in silent
    assert service == "-A -t 198.18.0.1:80 -s rr"
    backend = re.fullmatch(r"-a -t 198.18.0.1:80 -r (127.0.0.1:\d+) -m -w 1", destination)
    assert backend is not None
    assert last == f"tcp 198.18.0.1:80 goes to {backend[1]}"


def test_the_example_passes_strict_mypy() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", PROGRAM],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout


@pytest.mark.skipif(shutil.which("node") is None, reason="pyright runs on node")
def test_the_example_passes_strict_pyright(tmp_path: Path) -> None:
    settings = {"typeCheckingMode": "strict", "include": [str(PROGRAM)], "extraPaths": [str(ROOT)], "pythonVersion": "3.14"}
    (tmp_path / "pyrightconfig.json").write_text(json.dumps(settings))
    done = subprocess.run(
        [sys.executable, "-m", "pyright", "--pythonpath", sys.executable, "-p", tmp_path],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
