"""What a verb does not load: it would take longer to start, and on forty nodes at once.

``benchmarks/start.py`` has the figures.
"""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

pytestmark = pytest.mark.concurrent

CONFIG = """
[node]
bind = "127.0.0.1:0"
realtime = false
[api]
socket = "/nonexistent/api.sock"
"""
VERSION = {"click", "rich", "dataclasses", "ssl", "pyminuteman.cli.root", "pyminuteman.ipvs._native"}
ASKING = {"trio", "rich", "msgpack", "pyminuteman.ipvs.plan", "pyminuteman.cli.kernel_table.files"}
NODE = {"msgpack", "pyminuteman.membership", "pyminuteman.controller.status.snapshot", "pyminuteman.views.node"}
BEING = {
    "rich",
    "httpx2",
    "pyminuteman.testing",
    "pyminuteman.ipvs._native",
    "pyminuteman.cli.kernel_table.files",
    "pyminuteman.etcd.client",
}


@pytest.mark.parametrize(
    ("words", "code", "loaded", "spared"),
    [
        ("--version", 0, "pyminuteman.cli", VERSION | {"importlib.metadata"}),
        ("status --socket /nonexistent", 69, "http.client", ASKING),
        ("members list --socket /nonexistent", 69, "http.client", ASKING | {"pyminuteman.cli.members.run"}),
        ("vips list --socket /nonexistent", 69, "http.client", ASKING),
        ("watch --socket /nonexistent", 69, "http.client", ASKING),
        (
            "ipvs plan /nonexistent",
            78,
            "pyminuteman.cli.kernel_table.files",
            {"trio", "rich", "http.client", "pyminuteman.cli.ipvs.watch", "pyminuteman.ipvs._native"},
        ),
        (
            "vips apply --source file:/nonexistent --timeout 0.1",
            1,
            "pyminuteman.cli.vips.sources",
            {"pyminuteman.cli.vips.watch"} | NODE,
        ),
        (
            "vips --netns /nonexistent apply --watch --source file:/nonexistent",
            69,
            "pyminuteman.controller.kernel.reconciler",
            NODE,
        ),
        (
            "check-config --config CONFIG",
            0,
            "pyminuteman.config.settings",
            {"trio", "rich", "ssl", "pyminuteman.membership._native", "sqlite3"},
        ),
        ("doctor --help", 0, "pyminuteman.doctor.diagnosis", {"trio", "sqlite3"}),
        (
            "members run --bind fe80::1",
            78,
            "pyminuteman.membership.driver.trio_driver",
            BEING | {"asyncio", "http.client", "sqlite3", "pyminuteman.ipvs.plan", "pyminuteman.config.settings"},
        ),
        ("run --config CONFIG --user nobody:of:that:name", 78, "pyminuteman.daemon.app", BEING),
    ],
)
def test_unused_modules_are_not_imported(tmp_path: Path, words: str, code: int, loaded: str, spared: set[str]) -> None:
    config = tmp_path / "config.toml"
    config.write_text(CONFIG)
    script = "import sys; from pyminuteman.cli import main; code = main(sys.argv[1:]); print(); print(code, *sys.modules)"
    command = [sys.executable, "-c", script, *words.replace("CONFIG", str(config)).split()]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    ended, *modules = done.stdout.splitlines()[-1].split()
    assert int(ended) == code, done.stderr
    assert loaded in modules  # else nothing was tried
    assert not spared & set(modules)
    assert all(map(find_spec, spared)), "one that has another name by now is never loaded"
