"""docs/how-to/prometheus.md as typed, with two daemons and Debian's Prometheus."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.support.documents import Step, steps
from tests.support.machines import Machines
from tests.support.pages.operating import TUTORIAL, WORDS
from tests.support.tools import tool

pytestmark = [pytest.mark.servers, pytest.mark.kernel(timeout=600)]

PAGE = ROOT / "docs/how-to/prometheus.md"
EACH_HOST = "Set up each host"
PACKAGED = {"/usr/share/doc/minuteman/": "/srv/contrib/"}
"""packaging/test_deb.py checks that the package has these files."""
READ_AS_THE_SERVICE = "setpriv --reuid=minuteman --regid=minuteman --clear-groups cat /etc/minuteman/api.* > /dev/null"
DRAIN = """
curl -s https://minuteman:61421/v1/drain --resolve minuteman:61421:10.0.0.1 --cacert api.crt --json '{"node": "web2"}' \
    -H "Authorization: Bearer $(cat token)" -H 'X-Minuteman: 1' -H 'Host: 10.0.0.1'
"""


def for_both_hosts(page: list[Step]) -> list[Step]:
    """The steps, with the section for each host repeated for web2."""
    first = [step for step in page if step.section == EACH_HOST]
    second = [
        replace(step, machine=step.machine.replace("web1", "web2"), command=step.command.replace("web1", "web2"))
        for step in first
    ]
    end = page.index(first[-1]) + 1
    return [*page[:end], *second, *page[end:]]


def test_one_prometheus_scrapes_all_hosts(tmp_path: Path) -> None:
    tool("prometheus")
    with Machines(["web1", "web2", "monitor"], tmp_path, WORDS | PACKAGED) as machines:
        for step in steps(TUTORIAL)[:2]:  # init and join
            machines.carry_out(step)
            machines.prepare(step.machine, "mkdir -p /etc/minuteman/conf.d")  # as the package does
        machines.prepare("monitor", "mount -t tmpfs none /var/lib/prometheus")  # without the data of this machine's own
        for step in for_both_hosts(steps(PAGE)):
            machines.carry_out(step)

        machines.prepare("web1", READ_AS_THE_SERVICE)  # these machines run the daemon as root
        assert json.loads(machines.prepare("monitor", DRAIN))["error"]["code"] == "forbidden"
        assert "MinutemanProblem" in machines.prepare("monitor", "curl -s http://localhost:9090/api/v1/rules")
        assert "web2" in machines.prepare("monitor", "curl -s http://localhost:9090/classic/targets")
