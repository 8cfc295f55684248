"""Carries out the guides for moving from keepalived and from dcos-net."""

from pathlib import Path

from tests.conftest import ROOT
from tests.support.documents import steps
from tests.support.machines import Machines

LEFT_BY_DCOS_NET = """
set -e
ip link add minuteman type dummy && ip link set minuteman up
ip route add local 11.250.208.155 dev minuteman scope host table local proto boot
ip route add local 11.1.2.3 dev minuteman scope host table local proto boot
ipvsadm -R <<'END'
-A -t 11.250.208.155:5000 -s wlc
-a -t 11.250.208.155:5000 -r 10.0.0.1:12049 -m -w 1
-A -t 11.1.2.3:80 -s wlc
-a -t 11.1.2.3:80 -r 10.0.0.77:80 -m -w 1
END
iptables -w -t nat -I POSTROUTING -m ipvs --ipvs --vdir ORIGINAL --vmethod MASQ \
    -m comment --comment Minuteman-IPVS-IPTables-masquerade-rule -j MASQUERADE
"""
# The recording is of an agent at another address; its task is a server that says hello.
AGENT = """
mkdir -p /srv/agent /srv/merp
cp {state} /srv/agent/state
echo hello from merp > /srv/merp/index.html
python3 -m http.server --bind {address} --directory /srv/agent 5051 > /dev/null 2>&1 &
python3 -m http.server --bind {address} --directory /srv/merp 12049 > /dev/null 2>&1 &
"""
RECORDING = ROOT / "tests/data/minuteman/named-base-vips.json"
FROM_KEEPALIVED = ROOT / "docs/how-to/migrate-from-keepalived.md"
WORDS = {"10.0.0.": "10.61.0."}
"""The machines of the test have other addresses."""


def move_from_keepalived(directory: Path, system: Path | None = None) -> None:
    """As its page has it."""
    with Machines(["lb1", "web1", "web2"], directory, WORDS, system=system) as machines:
        for step in steps(FROM_KEEPALIVED):
            machines.carry_out(step)


def move_from_dcos_net(directory: Path, system: Path | None = None) -> None:
    """Likewise."""
    words = WORDS | {"systemctl disable --now dcos-net": "true"}
    with Machines(["agent1", "agent2", "agent3"], directory, words, system=system) as machines:
        machines.prepare("agent1", LEFT_BY_DCOS_NET)
        state = directory / "state"
        state.write_text(RECORDING.read_text().replace("10.0.0.243", "10.61.0.1"))
        machines.prepare("agent1", AGENT.format(address="10.0.0.1", state=state))
        for step in steps(ROOT / "docs/how-to/migrate-from-dcos.md"):
            machines.carry_out(step)
