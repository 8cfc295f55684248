"""README.md, the tutorial, and the pages for operators and for those who move here as typed.

They run on machines with a fresh Debian and the release.

``python -m tests.packaging.pages_as_typed ROOT [docker]``

ROOT is the Debian's root directory, with the package installed. It runs in a guest kernel, where fresh_debian.py starts it.
With ``docker`` it is examples/docker instead, on machines that boot their own systemd, Docker and systemd-resolved.
"""

import sys
import tempfile
from pathlib import Path
from typing import Final

from tests.conftest import ROOT
from tests.examples.docker_story import HOSTS, OUTSIDE, RESOLVER, tell
from tests.support.documents import Step, blocks, steps, typed
from tests.support.machines import Machines
from tests.support.pages.migrations import move_from_dcos_net, move_from_keepalived
from tests.support.pages.one_host import WITHOUT_A_DAEMON, one_host, write_file
from tests.support.pages.one_host import WORDS as WORDS_OF_ONE_HOST
from tests.support.pages.operating import TUTORIAL, WORDS, begin, operate

README: Final = ROOT / "README.md"
TITLE: Final = "pyminuteman"
CLUSTER: Final = "A cluster in two commands"
NAMES: Final = ("web1", "web2")
SERVER: Final = """
ip address flush dev eth0
ip address add 10.0.0.{number}/24 dev eth0
ip route add default via 10.0.0.254
echo 127.0.1.1 $(hostname) >> /etc/hosts
mkdir /srv/web && hostname > /srv/web/index.html
setsid python3 -m http.server --directory /srv/web 8080 > /run/web.log 2>&1 &
"""
ACCESS: Final = """
set -e
ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
scp -p ~/.ssh/id_ed25519.pub web1:~/.ssh/authorized_keys
echo StrictHostKeyChecking accept-new > ~/.ssh/config
echo 10.0.0.1 web1 >> /etc/hosts
"""
BOOT: Final = """
set -e
systemctl is-system-running --wait || true
ip route add default via 10.0.0.254
mkdir -p /run/image/bin /run/image/tmp; cp /bin/busybox /run/image/bin; ln -s busybox /run/image/bin/sh; \
ln -s busybox /run/image/bin/wget
tar -C /run/image -c . | docker import - busybox
"""
GLOBAL_SERVER: Final = (
    "printf '[Resolve]\\n%s=10.0.0.1\\n' {key} > /etc/systemd/resolved.conf; systemctl restart systemd-resolved"
)


def file(section: str) -> str:
    """The block of TOML below a heading of README.md."""
    (lines,) = (lines for title, kind, _, lines in blocks(README) if (title, kind) == (section, "toml"))
    return "\n".join(lines)


def main(system: Path) -> None:
    """Each on machines of its own."""
    readme(system)
    for pages in (tutorial, operators):
        names = [*NAMES, "web3"]
        with tempfile.TemporaryDirectory() as directory, Machines(names, Path(directory), WORDS, system=system) as machines:
            pages(machines)
    with (
        tempfile.TemporaryDirectory() as directory,
        Machines(NAMES, Path(directory), WORDS_OF_ONE_HOST, system=system) as machines,
    ):
        one_host(machines)
    for move in (move_from_keepalived, move_from_dcos_net):
        with tempfile.TemporaryDirectory() as directory:
            move(Path(directory), system)


def tutorial(machines: Machines) -> None:
    for step in steps(TUTORIAL):
        machines.carry_out(step)


def operators(machines: Machines) -> None:
    begin(machines)
    look_at_the_page(machines)
    operate(machines)


def look_at_the_page(machines: Machines) -> None:
    """From web2, as its page says: with a real ssh, and not the one that stands in for it elsewhere."""
    (tunnel,) = typed(ROOT / "docs/web-page.md")
    machines.prepare("web1", "mkdir -p /run/sshd ~/.ssh && ssh-keygen -A && /usr/sbin/sshd -o UsePAM=no")
    machines.prepare("web2", ACCESS)
    machines.prepare("web2", f"/usr/bin/{tunnel} -N > /run/ssh.log 2>&1 &")
    page = "curl -s http://localhost:8080/ | grep '<title>.*web1'"
    machines.prepare(
        "web2", f'timeout 30 sh -c "until {page}; do sleep 0.2; done" || {{ cat /run/ssh.log; exit 1; }}; pkill -x ssh'
    )


def readme(system: Path) -> None:
    """A cluster, and one host without a daemon; each on fresh machines."""
    for story in (cluster, without_a_daemon):
        with tempfile.TemporaryDirectory() as directory, Machines(NAMES, Path(directory), WORDS, system=system) as machines:
            for number, name in enumerate(NAMES, 5):
                machines.prepare(name, SERVER.format(number=number))
            story(machines)


def answers(machines: Machines, machine: str, command: str, *shown: str) -> None:
    machines.carry_out(Step(0, "README", machine, command.removeprefix("sudo "), shown or ("...",)))


def both_answer(machines: Machines, machine: str, ask: str) -> None:
    answers(machines, machine, f"for i in 1 2 3 4; do {ask} 2> /dev/null; done | sort | xargs", "web1 web1 web2 web2")


def cluster(machines: Machines) -> None:
    machines.prepare("web1", f"cat > web.toml <<'END'\n{file(TITLE)}\nEND")
    for step in steps(README):
        answers(machines, step.machine, step.command.replace(" --docker", "", 1))
    ask, look, drain = typed(README, CLUSTER)
    answers(machines, "web1", "cp web.toml /etc/minuteman/vips.d")
    for name in NAMES:
        rows = ("tcp://198.18.0.1:80 ...", "  -> 10.0.0.5:8080  web1  in ...", "  -> 10.0.0.6:8080  web2  in ...")
        answers(machines, name, look, *rows)
        both_answer(machines, name, ask)
    answers(machines, "web1", f"{drain} --yes")  # whoever types it is asked
    answers(machines, "web2", look, "...", "  -> 10.0.0.6:8080 ... drained ...", "...")


def without_a_daemon(machines: Machines) -> None:
    write_file(machines, "web.toml", "A first VIP")
    repair, announce, balance, ask = typed(WITHOUT_A_DAEMON, "A first VIP")
    machines.prepare("web1", repair)
    machines.prepare("web1", announce)
    with machines.running("web1", balance, "as desired"):
        both_answer(machines, "web1", ask)


def docker_hosts(system: Path) -> None:
    """The resolver of host1 is that of its link, as with DHCP. That of host2 is global."""
    words = WORDS | {"docker compose": "docker-compose"}
    with (
        tempfile.TemporaryDirectory() as directory,
        Machines(HOSTS, Path(directory), words, system=system, boots=True) as machines,
    ):
        for host in HOSTS:
            machines.prepare(host, BOOT)
        machines.prepare("host1", f"{RESOLVER}\nresolvectl dns eth0 10.0.0.1")
        machines.prepare("host2", GLOBAL_SERVER.format(key="DNS"))
        tell(machines, meanwhile=names_on_the_hosts)
        only_fallback_servers(machines)


def resolves(machines: Machines, host: str, *, vips: bool) -> None:
    """Outside names always resolve, and a wrong one fails at once."""
    machines.prepare(host, "resolvectl flush-caches")
    answers(machines, host, f"curl -sS http://{OUTSIDE}:8080", "outside")
    answers(machines, host, "timeout 4 getent hosts wrong.example; echo $?", "2")
    for name in ("web", "web.docker.l4lb.minuteman.internal"):
        answers(machines, host, f"curl -so /dev/null http://{name}; echo $?", "0" if vips else "6")


def names_on_the_hosts(machines: Machines) -> None:
    for host in HOSTS:
        answers(machines, host, "minuteman status", "running: ...", "...")
        answers(machines, host, "ps -o user:9= -p $(systemctl show -P MainPID minuteman)", "minuteman")
        resolves(machines, host, vips=True)
        machines.prepare(host, "systemctl restart systemd-resolved")
        resolves(machines, host, vips=True)
        # Docker gives the servers in this file to containers that name none.
        answers(machines, host, "grep ^nameserver /run/systemd/resolve/resolv.conf", "nameserver 10.0.0.1")
        machines.prepare(host, "systemctl stop minuteman")
        resolves(machines, host, vips=False)
        machines.prepare(host, "systemctl start minuteman")
        resolves(machines, host, vips=True)


def only_fallback_servers(machines: Machines) -> None:
    """On host1, which forgets its link's server and our drop-in."""
    machines.prepare("host1", "systemctl stop minuteman; rm /etc/systemd/system/minuteman.service.d/resolved.conf")
    machines.prepare("host1", "systemctl daemon-reload; resolvectl revert eth0; " + GLOBAL_SERVER.format(key="FallbackDNS"))
    answers(machines, "host1", "minuteman init", "...", "...do not find VIPs by name, because ... fallback servers...", "...")
    resolves(machines, "host1", vips=False)
    machines.prepare("host1", GLOBAL_SERVER.format(key="DNS"))
    answers(machines, "host1", "minuteman init", "...", "This host's own programs find VIPs by name...", "...")
    resolves(machines, "host1", vips=True)


if __name__ == "__main__":
    (docker_hosts if sys.argv[2:] == ["docker"] else main)(Path(sys.argv[1]))
