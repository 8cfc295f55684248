"""The tutorial on a host that was in use before: each step works, or the status says why it does not."""

from pathlib import Path

import pytest

from tests.support.documents import Step
from tests.support.machines import Machines
from tests.support.pages.operating import WORDS, halves

pytestmark = pytest.mark.kernel(timeout=1200)

UNTIDY = """
set -e
ip link add wan type dummy; ip link set wan up
ip address add 203.0.113.2/24 dev wan; ip route replace default via 203.0.113.1 dev wan
ip link set eth0 mtu 1400
iptables -A INPUT -i lo -j ACCEPT
iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
iptables -P INPUT DROP; iptables -P FORWARD DROP
ip address add 192.0.2.50/32 dev wan
ipvsadm -A -t 192.0.2.50:443 -s sh; ipvsadm -a -t 192.0.2.50:443 -r 203.0.113.7:443 -m -w 3
"""
FOREIGN = ("-A -t 192.0.2.50:443 -s sh", "-a -t 192.0.2.50:443 -r 203.0.113.7:443 -m -w 3")
# What a firewall's own file has: its rules, and none of ours.
SAVE_THEIRS = "iptables-save | grep -vi minuteman > /srv/rules.v4"
BOTH_ANSWER = "for i in 1 2 3 4; do curl -sm 5 http://198.18.0.1/; done | sort | uniq -c"


def test_the_tutorial_works_or_the_status_says_why_not(tmp_path: Path) -> None:
    with Machines(["web1", "web2"], tmp_path, WORDS) as machines:

        def shows(machine: str, command: str, *lines: str) -> None:
            machines.carry_out(Step(0, "", machine, command, lines), codes=(0, 1))

        def type_until(command: str) -> None:
            while tutorial and not tutorial[0].command.startswith(command):
                machines.carry_out(tutorial.pop(0), codes=(0, 1))  # doctor has findings here

        def all_is_well() -> None:
            for machine in ("web1", "web2"):
                shows(machine, BOTH_ANSWER, "      2 web1", "      2 web2")
                shows(machine, "minuteman status", f"running: node {machine} ...", "...")

        tutorial = halves()[0]
        machines.prepare("web1", UNTIDY)
        machines.prepare("web2", "iptables -A INPUT -s 10.0.0.1 -p udp -j DROP")
        machines.prepare("web2", "iptables -A INPUT -s 10.0.0.1 -p tcp --syn -j DROP")
        type_until("minuteman join")
        join = tutorial[0].command
        shows("web2", f"{join} --timeout 5", "...", "...has not joined within 5 s...", "...")
        shows("web1", "minuteman status", "...: node web1 ..., at 10.0.0.1:61420", "...")  # it knows of nobody to miss
        shows("web2", "minuteman status", "degraded: node web2 ...", "...", "...firewall...61420...", "...")
        machines.prepare("web2", "iptables -w -F INPUT")
        machines.prepare("web1", "for p in tcp udp; do iptables -w -A INPUT -p $p --dport 61420 -j ACCEPT; done")
        type_until("for i in")  # it begins with the same join, which now finishes

        # The firewall still keeps web2 from the server on web1. Its clients are served all the same.
        shows("web2", BOTH_ANSWER, "      4 web2")
        shows("web2", "minuteman status", "degraded: ...", "...", "...cannot connect to 10.0.0.1:8080...firewalls...", "...")
        machines.prepare("web1", "iptables -w -A INPUT -p tcp --dport 8080 -j ACCEPT")
        type_until("the end")
        all_is_well()

        machines.prepare("web2", "head -c 300000 /dev/zero > /srv/www/large")
        large = "for i in 1 2; do curl -fsm 5 http://198.18.0.1/large; done | wc -c"
        shows("web1", large, "300000")

        for save in (SAVE_THEIRS, "iptables-save > /srv/rules.v4"):
            machines.prepare("web1", f"{save} && iptables-restore -w 60 < /srv/rules.v4")
            all_is_well()
            shows("web1", large, "300000")
        shows("web1", "ipvsadm -Sn | grep 192.0.2.50", *FOREIGN)
        shows("web1", "iptables -w -S | grep -e -P", "-P INPUT DROP", "-P FORWARD DROP", "-P OUTPUT ACCEPT")
