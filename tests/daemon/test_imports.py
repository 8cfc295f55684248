"""How the daemon loads its code. ``tests/kernel/test_loaded_code.py`` tests what a real daemon loads."""

import gc
import subprocess
import sys
from pathlib import Path

import pytest

from pyminuteman.daemon.imports import loading
from tests.conftest import ROOT

# Prints the modules that are loaded after the point at which a daemon drops its rights.
LATE_WORK = """
import logging, socket, sys, tomllib
from pathlib import Path
from pyminuteman.config.load import load_config
from pyminuteman.daemon.imports import load_parts

config = Path(sys.argv[1])
load_parts(load_config(config, environment={}, overrides={}))
before = set(sys.modules)

config.read_text(encoding="ascii")
config.read_bytes().decode("utf-8-sig")
socket.getaddrinfo("127.0.0.1", 53, flags=socket.AI_NUMERICHOST)
tomllib.loads("seconds = 1.5")
list(config.parent.glob("*.toml"))
try:
    config.nmae
except AttributeError:
    logging.Formatter().formatException(sys.exc_info())
print(*sorted(set(sys.modules) - before))
"""


def test_the_collector_runs_again_after_a_start_that_fails() -> None:
    def start() -> None:
        with loading():
            assert not gc.isenabled()
            raise KeyError

    with pytest.raises(KeyError):
        start()
    gc.unfreeze()  # the objects of other tests
    assert gc.isenabled()


def test_what_python_loads_on_first_use_is_loaded_at_the_start(tmp_path: Path) -> None:
    """After the daemon has changed its user, it may be unable to read Python's own files."""
    config = tmp_path / "config.toml"
    config.write_text('node.bind = "127.0.0.1:61420"\n')
    done = subprocess.run([sys.executable, "-c", LATE_WORK, config], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == []
