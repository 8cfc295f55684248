"""The command with which the page on troubleshooting finds a client's backend."""

from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.support.documents import answers_as_shown, blocks, typed
from tests.support.machines import Machines
from tests.support.tools import tool

pytestmark = [pytest.mark.kernel, pytest.mark.servers]

PAGE, SECTION = ROOT / "docs/troubleshooting.md", "Which backend a client got"
VIP = """printf '[[vip]]\\nlisten = "tcp://198.18.0.1:80"\\nbackend = "10.0.0.2:8080"\\n' > /etc/minuteman/vips.d/web.toml
minuteman init"""
# conntrack does not say when it has begun to listen.
REQUESTS = """for _ in $(seq 30); do
    curl -sm 2 -o /dev/null http://198.18.0.1/ && grep -q NEW /run/conntrack.log && break
    sleep 1
done
cat /run/conntrack.log"""


def test_conntrack_shows_the_client_and_its_backend(tmp_path: Path) -> None:
    tool("conntrack")
    (command,) = typed(PAGE, SECTION)
    (shown,) = (lines for section, language, _, lines in blocks(PAGE) if (section, language) == (SECTION, "text"))
    line = " ".join(map(str.strip, shown))  # the page wraps it
    expected = ("...", f"...{line.replace('10.0.0.', '10.61.0.')}", "...")
    with Machines(["web1", "web2"], tmp_path, {"10.0.0.": "10.61.0."}) as machines:
        machines.prepare("web2", "systemctl start web")
        machines.prepare("web1", f"mkdir -p /etc/minuteman/vips.d; {VIP}")
        machines.prepare("web1", f"{command} > /run/conntrack.log 2>&1 &")
        log = machines.prepare("web1", REQUESTS)
    assert answers_as_shown(expected, log), log
