"""The steps for Podman in docs/sources/docker.md as typed, on a machine that boots its own systemd.

``python -m tests.packaging.podman_as_typed ROOT``

ROOT is the root directory of a Debian 13, with the package and Podman installed. It runs in a guest kernel, where
fresh_debian.py starts it.
"""

import re
import sys
import tempfile
from pathlib import Path
from typing import Final

from tests.conftest import ROOT
from tests.support.documents import Step, steps
from tests.support.machines import Machines
from tests.support.pages.operating import WORDS

PAGE: Final = ROOT / "docs/sources/docker.md"
HOST: Final = "host1"
SOCKET: Final = "/run/podman/podman.sock"
SERVER: Final = "web /bin/busybox httpd -f -p 80 -h /www"
# The guest has no nftables, the machine has no cgroup controllers, and its root is an overlay already.
BOOT: Final = """
set -e
systemctl is-system-running --wait || true
ip route add default via 10.0.0.254
printf '[network]\\nfirewall_driver = "iptables"\\n[containers]\\npids_limit = 0\\n' > /etc/containers/containers.conf
printf '[storage]\\ndriver = "vfs"\\nrunroot = "/run/containers/storage"\\ngraphroot = "/var/lib/containers/storage"\\n' \
> /etc/containers/storage.conf
mkdir -p /run/image/bin /run/image/www; cp /bin/busybox /run/image/bin; echo hello > /run/image/www/index.html
tar -C /run/image -c . | podman import - web
"""
NEW_SOCKET: Final = """
set -e
systemctl daemon-reload
systemctl stop podman.service podman.socket
systemd-tmpfiles --create --remove --boot --prefix /run/podman
systemctl start podman.socket
"""


def main(system: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        first, second = Path(scratch, "first"), Path(scratch, "second")
        first.mkdir()
        second.mkdir()
        with Machines([HOST], first, WORDS, system=system, boots=True) as machines:
            machines.prepare(HOST, BOOT)
            set_up(machines)
            restart_the_socket(machines)
            machines.prepare(HOST, f"mkdir {first}/disk && cp -a /etc {first}/disk")
        # The second boot has the /etc of the first as a layer above the system, and a new /run.
        with Machines([HOST], second, WORDS, system=Path(f"{first}/disk:{system}"), boots=True) as machines:
            machines.prepare(HOST, BOOT)
            answers(machines, f"curl -s {serve(machines, 'web')}", "hello")
            take_the_access_away(machines)


def answers(machines: Machines, command: str, *shown: str, code: int = 0) -> None:
    machines.carry_out(Step(0, "Podman", HOST, command, shown), codes=(code,))


def serve(machines: Machines, name: str) -> str:
    """Start a labelled container with the page's command, and return the URL of its VIP."""
    (command,) = re.findall(r"(?m)^    (podman run .*)$", PAGE.read_text())
    machines.prepare(HOST, command.replace("=web", f"={name}").replace("IMAGE", SERVER))
    answers(machines, "minuteman vips list", "...", f"...{name}...", "...")
    (address,) = set(re.findall(r"198\.19\.\d+\.\d+", machines.prepare(HOST, f"minuteman vips list | grep {name}")))
    return f"http://{address}"


def set_up(machines: Machines) -> None:
    answers(machines, "minuteman init --docker", "...--docker is only for Docker...", code=1)
    machines.prepare(HOST, "minuteman init")
    for step in steps(PAGE):
        machines.carry_out(step)
    url = serve(machines, "web")
    answers(machines, f"curl -s {url}", "hello")
    machines.prepare(HOST, "podman network create --disable-dns other")
    for network in ("podman", "other"):
        answers(machines, f"podman run --rm --network {network} web /bin/busybox wget -qO- {url}", "hello")
    answers(machines, "minuteman status", "running: ...", "...")
    answers(machines, "ps -o user:9= -p $(systemctl show -P MainPID minuteman)", "minuteman")
    member = "setpriv --reuid nobody --regid minuteman --clear-groups"
    answers(machines, f"{member} test -w {SOCKET}", code=1)


def restart_the_socket(machines: Machines) -> None:
    """A new container becomes a backend only if the daemon can open the new socket."""
    machines.prepare(HOST, NEW_SOCKET)
    answers(machines, f"curl -s {serve(machines, 'shop')}", "hello")


def take_the_access_away(machines: Machines) -> None:
    machines.prepare(HOST, "rm /etc/systemd/system/podman.socket.d/minuteman.conf /etc/tmpfiles.d/podman-minuteman.conf")
    machines.prepare(HOST, NEW_SOCKET)
    answers(machines, "minuteman status | tr -s '\\n ' ' '", f'...may not open {SOCKET}...steps under "Podman"...')


if __name__ == "__main__":
    main(Path(sys.argv[1]))
