"""docs/how-to/deploy-from-python.md: its program deploys under load from two hosts, on a real kernel."""

import subprocess
from functools import partial

import pytest

from tests.support.pages.deploys import check_three_releases, code_of_the_page
from tests.support.sites.embedded_nodes import (
    SECONDS,  # noqa: F401 - a fixture
    VIP,
    hosts,  # noqa: F401 - a fixture
)

pytestmark = pytest.mark.kernel

FOLLOWER = """
import signal
from pyminuteman import open_node
with open_node() as node:
    signal.pause()
"""


def start(cluster, host, code):
    arguments = {
        "name": f"web{host}",
        "bind": cluster.address(host),
        "contacts": [cluster.address(0)],
        "key_file": str(cluster.key_file),
        "state_directory": str(cluster.directory / f"state{host}"),
    }
    path = cluster.directory / f"program{host}.py"
    path.write_text(code.replace("10.0.0.5", cluster.address(0)).replace("open_node()", f"open_node(**{arguments})"))
    program = cluster.start(host, path, stdin=subprocess.PIPE)
    cluster.stack.callback(program.stdin.close)
    return program


def test_neither_a_slow_nor_a_broken_release_loses_a_request(hosts):  # noqa: F811
    program = partial(start, hosts, 0, code_of_the_page(hosts.directory))
    start(hosts, 1, FOLLOWER)
    check_three_releases(hosts, program, vip=VIP, client_hosts=(0, 0, 1, 1), patience_seconds=20)
