"""Only a test that runs in real time gets a second try."""

import subprocess
import sys

import pytest

from tests.conftest import ROOT

FAILS_ONCE = """
import pathlib, pytest

@pytest.mark.{mark}
def test_it():
    with pathlib.Path("tries").open("a") as tries:
        tries.write("x")
        assert tries.tell() > 1
"""


@pytest.mark.parametrize(("mark", "code", "tries"), [("real_time", 0, "xx"), ("dev_tools", 1, "x")], ids=["waits", "computes"])
def test_a_test_that_fails_once(tmp_path, monkeypatch, mark, code, tries):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    (tmp_path / "test_it.py").write_text(FAILS_ONCE.format(mark=mark))
    done = subprocess.run([sys.executable, ROOT / "tools/pytest_twice.py"], cwd=tmp_path, capture_output=True, check=False)
    assert (done.returncode, (tmp_path / "tries").read_text()) == (code, tries)
