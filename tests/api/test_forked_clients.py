"""A client that was used before a fork works in both processes."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.api.running import Running

PROGRAM = """
import asyncio, ctypes, os, sys
from pyminuteman.api.async_client import AsyncDaemonClient
from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonUnreachable

client, other = DaemonClient(sys.argv[1]), AsyncDaemonClient(sys.argv[1])
client.vips()
asyncio.run(other.members())
events = client.events()
next(events)
child = (os if sys.argv[2] == "with hooks" else ctypes.PyDLL(None)).fork()
route = "members" if child else "drains"
for _ in range(30):
    assert route in client.get(f"/v1/{route}")
assert asyncio.run(other.members())
if not child:
    try:
        next(events)
    except DaemonUnreachable:
        client.close()
        sys.exit()
    sys.exit("the child has read its parent's events")
assert os.waitpid(child, 0)[1] == 0
client.drain(node="two")
assert next(events)["kind"] == "drained"
"""


@pytest.mark.concurrent
@pytest.mark.parametrize("fork", ["with hooks", "in C, as uWSGI does"])
def test_a_child_neither_uses_nor_closes_the_connections_of_its_parent(tmp_path: Path, fork: str) -> None:
    running = Running(tmp_path / "api.sock")
    try:
        subprocess.run([sys.executable, "-c", PROGRAM, running.path, fork], check=True, timeout=60)
    finally:
        running.end()
