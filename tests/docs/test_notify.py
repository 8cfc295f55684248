"""The unit of docs/operations.md that runs a script, under a real systemd, and the conditions that the page gives for it."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.conftest import ROOT
from tests.support.documents import blocks
from tests.support.lan import Lan
from tests.support.systemd import Systemd
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel(timeout=600)

PAGE = ROOT / "docs/operations.md"
SECTION = "Run a script when something changes"
COMMAND = f"{sys.executable} -m pyminuteman run --config /etc/minuteman/config.toml"
SOURCE = 'source = [{ name = "files", place = "file:/etc/minuteman/vips.d" }]'
VIPS = "/etc/minuteman/vips.d/web.toml"
AWAY_SECONDS = 30
"""After that time, watch gives up on the daemon, and the unit gives up on the script."""
# The manager of the tests has no journal.
DROP_IN = f"""[Service]
Environment=PATH={Path(sys.executable).parent}:/usr/bin:/bin
StandardOutput=append:/var/log/journal-of-notify
"""
# It always fails, and hangs once when it is told to.
SCRIPT = """#!/bin/sh
cat >> /var/log/events
! rm /var/log/hang 2> /dev/null || sleep 600
exit 255
"""


class Notified:
    """The unit as printed, with a script that records its events."""

    def __init__(self, systemd: Systemd) -> None:
        self._systemd, self._read = systemd, 0
        (unit,) = (lines for section, _, _, lines in blocks(PAGE) if section == SECTION)
        systemd.write("/etc/systemd/system/minuteman-notify.service", "\n".join([*unit, ""]))
        systemd.write("/etc/systemd/system/minuteman-notify.service.d/test.conf", DROP_IN)
        systemd.write("/var/log/events", "")
        systemd.write("/etc/minuteman/notify", SCRIPT)
        systemd.run("chmod", "+x", "/etc/minuteman/notify")
        systemd.control("enable", "--now", "minuteman-notify")

    def journal(self) -> str:
        return self._systemd.read("/var/log/journal-of-notify")

    def matching(self, row: str, after: int = 0) -> list[dict[str, Any]]:
        """The events that meet the condition in the row of the page's table that begins so, each with its line."""
        (condition,) = re.findall(rf"(?m)^\| {row}.* \| `(.+)` \|$", PAGE.read_text())
        lines = self._systemd.read("/var/log/events").split("\n")[:-1]
        events = [json.loads(line) | {"line": number} for number, line in enumerate(lines, 1)]
        command = [tool("jq"), f"map(select({condition}))"]
        return json.loads(subprocess.check_output(command, input=json.dumps(events[after:]), text=True))

    def expect(self, row: str) -> dict[str, Any]:
        """Wait for the next such event, and return its data."""
        until(lambda: self.matching(row, self._read), lambda: f"{row}\n{self.journal()}\n{self._systemd.said()}")
        event = self.matching(row, self._read)[0]
        self._read = event["line"]
        return event["data"]


@pytest.fixture
def lan(tmp_path: Path) -> Iterator[Lan]:
    with Lan(tmp_path, 2) as made:
        yield made


@pytest.fixture
def systemd(lan: Lan) -> Iterator[Systemd]:
    """The manager of the first node, which holds the floating address. The second node does not run yet."""
    with lan.inside(0), Systemd(COMMAND, drop_ins=("floating.conf",)) as made:
        made.write("/etc/minuteman/config.toml", f'{lan.cluster_settings(0)}host.floating = ["{lan.floating}"]\n{SOURCE}\n')
        made.write(VIPS, lan.vip())
        lan.cluster.socket(0).symlink_to(f"{made.root}/run/minuteman/api.sock")
        made.control("start", "minuteman")
        lan.wait_for_holder([0])
        yield made


def test_the_script_hears_of_each_change(lan: Lan, systemd: Systemd) -> None:
    script = Notified(systemd)  # after the address was taken, as at boot
    assert script.expect("This host has taken")["address"] == lan.floating

    lan.configure(1, f'host.floating = ["{lan.floating}"]')
    lan.cluster.say(1, "")
    lan.cluster.start([1])
    assert lan.wait_until_calm() == 0
    with lan.drained(0):
        assert script.expect("This host has let it go") == {"address": lan.floating, "holds": False, "node": None}
        assert script.expect("This host has let it go")["node"] == lan.status(1)["node"]["id"]

    first, last = lan.backends
    lan.greeters[first].close()
    assert script.expect("A backend has failed")["backend"] == f"{first}:8080"
    systemd.control("restart", "minuteman")
    assert script.expect("A backend has failed")["backend"] == f"{first}:8080"

    lan.greeters[last].close()
    assert script.expect("The last backend")["vip"] == f"tcp://{lan.floating}:80"
    assert len(script.matching("This host has taken")) == 1
    assert "notify failed: 255" in script.journal()
    assert systemd.show("minuteman-notify", "NRestarts") == "0"


def test_no_event_is_lost_to_a_hanging_script_or_a_long_stop(lan: Lan, systemd: Systemd) -> None:
    systemd.write("/var/log/hang", "")
    script = Notified(systemd)
    script.expect("This host has taken")
    systemd.write(VIPS, f'[[vip]]\nlisten = "tcp://{lan.floating}:80"\nbackend = []\n')
    systemd.until(lambda: "It has no backend now" in systemd.said(), "the daemon has read the file")
    systemd.control("stop", "minuteman")
    until(lambda: systemd.show("minuteman-notify", "NRestarts") != "0", "watch ends", AWAY_SECONDS + PATIENCE_SECONDS)
    assert "notify failed: 124" in script.journal()
    script.expect("A source has removed")

    systemd.write(VIPS, lan.vip())
    lan.greeters[lan.backends[0]].close()
    systemd.control("start", "minuteman")
    assert script.expect("A backend has failed")["backend"] == f"{lan.backends[0]}:8080"
