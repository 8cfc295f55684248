"""No example takes a scope in which a daemon has its VIPs, because it would remove them."""

import re
from ipaddress import ip_network

import pytest

from pyminuteman.cli.setup.choices import VIP_RANGES
from tests.conftest import ROOT

pytestmark = pytest.mark.quiet

SCOPE = re.compile(r"""(?:Scope\.networks\("|--scope |\bnetworks"?(?: =|:) \[")([\d.]+/\d+)""")
EXCEPTIONS = {
    ("install-as-a-service.md", "198.18.0.0/15"),  # it uninstalls the daemon
    ("daemon_from_parts.py", "198.19.0.1/32"),  # it does not start beside a daemon
}


def test_scopes_stay_out_of_the_ranges_that_init_chooses() -> None:
    patterns = ("README.md", "docs/**/*.md", "examples/**/*.md", "examples/*.py", "examples/tables/*")
    paths = [path for pattern in patterns for path in ROOT.glob(pattern)]
    scopes = {(path.name, scope) for path in paths for scope in SCOPE.findall(path.read_text())}
    assert {(name, scope) for name, scope in scopes if any(map(ip_network(scope).overlaps, VIP_RANGES))} == EXCEPTIONS
