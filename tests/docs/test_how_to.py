"""The tutorial and the pages for operators, carried out from their text.

Every command runs on machines that are namespaces, with the kernel's own IPVS.
"""

from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.support.documents import steps
from tests.support.machines import Machines
from tests.support.pages.operating import LONG_CONNECTIONS, WORDS, begin, halves, operate
from tests.support.tools import tool

pytestmark = [pytest.mark.servers, pytest.mark.kernel(timeout=1200)]


def test_the_documented_steps_work(tmp_path: Path) -> None:
    with Machines(["web1", "web2", "web3"], tmp_path, WORDS) as machines:
        begin(machines)
        operate(machines)
        for step in halves()[1]:
            machines.carry_out(step)


REDIS = """cat > /etc/minuteman/vips.d/redis.toml <<END
[[vip]]
listen = "tcp://198.18.0.2:6379"
backend = ["10.0.0.1", "10.0.0.2"]
END
systemctl start redis-server
"""
SUBSCRIBERS = """until [ $(minuteman backends | grep -c ':6379 .* in ') = 2 ]; do sleep 1; done
for _ in 1 2 3 4; do
    while :; do redis-cli -h 198.18.0.2 subscribe news; sleep $(cat /run/pause || echo 0); done > /dev/null 2>&1 &
    sleep 0.5
done
"""
ALL_ARE_CONNECTED = """
until [ $(for host in 10.0.0.1 10.0.0.2; do redis-cli -h $host client list; done | grep -c ' sub=1') = 8 ]; do sleep 1; done
"""


def test_a_rolling_restart_of_redis_ends_with_its_subscribers_spread(tmp_path: Path) -> None:
    tool("redis-server")
    with Machines(["web1", "web2"], tmp_path, WORDS) as machines:
        for step in halves()[0]:
            if step.command.startswith(("minuteman init", "minuteman join")):
                machines.carry_out(step)
        for script in REDIS, SUBSCRIBERS:
            for machine in "web1", "web2":
                machines.prepare(machine, script)
        for step in steps(ROOT / "docs/how-to/drain.md"):
            if step.section == LONG_CONNECTIONS:
                machines.prepare("web1", ALL_ARE_CONNECTED)
                if step.command.endswith("-- true"):  # until now, the subscribers have reconnected at once
                    machines.prepare("web1", "echo 15 > /run/pause; ssh web2 'echo 15 > /run/pause'")
                machines.carry_out(step)
