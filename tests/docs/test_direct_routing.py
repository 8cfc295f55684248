"""The recipe for directors, carried out from its text, and what it promises to clients."""

from dataclasses import replace
from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.support.documents import Step, steps
from tests.support.machines import Machines
from tests.support.waiting import until

pytestmark = pytest.mark.kernel

PAGE = ROOT / "docs/how-to/direct-routing.md"
WORDS = {"10.0.0.": "10.61.0.", "modprobe ipip": "true"}
"""The machines of the test have other addresses. They cannot load modules, and the guest has loaded that one."""
ON_BOTH_DIRECTORS = "Keep connections through a failover"

# The filter is strict, as on some distributions. Each port answers with the host's name, and keeps the connection open.
SERVER = r"""
sysctl -q -w net.ipv4.conf.all.rp_filter=1
python3 -S - > /run/web.log 2>&1 <<'END' &
import socket, threading
ANSWER = f"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n{socket.gethostname()}\n".encode()
def answer(connection):
    with connection:
        while request := connection.recv(999):
            connection.sendall(ANSWER)
            if b"close" in request:
                return
def accept(server):
    while True:
        threading.Thread(target=answer, args=(server.accept()[0],)).start()
for port in (21, 80, 81, 443, 8080, 50000):
    threading.Thread(target=accept, args=(socket.create_server(("", port)),)).start()
END
"""
TUNNELLED = """[[vip]]
listen = "tcp://10.0.0.100:8080"
forward = "tunnel"
backend = ["10.0.0.3"]"""

WITH_SEVERAL_PORTS = """[[vip]]
listen = "tcp://10.0.0.100:81"
more_ports = [443]
forward = "route"
backend = ["10.0.0.3", "10.0.0.4"]
[[vip]]
listen = "tcp://10.0.0.100:21"
forward = "route"
persistence = { timeout = 300 }
backend = ["10.0.0.3", "10.0.0.4"]"""

# These run in the client's own shell, which keeps the connections between two commands.
OPEN = "kept=(); for i in {1..12}; do exec {fd}<> /dev/tcp/10.0.0.100/80; kept+=($fd); done"
ASK = r"""ask() {
    for fd in "${kept[@]}"; do
        echo >&$fd; for line in 1 2 3 4; do read -t 30 -u $fd answer || return; done; echo $answer
    done
}"""
SOURCES = "10.0.0.{201..212}"
# The second port is asked in the opposite order, so that taking turns cannot look like being sticky.
SERVERS_OF_TWO_PORTS = """python3 -S - <<'END' | sort -u
import socket
def ask(number, port):
    with socket.create_connection(("10.0.0.100", port), 2, (f"10.0.0.{{number}}", 0)) as connection:
        connection.send(b"close")
        return connection.recv(999).decode().split()[-1]
first = {{number: ask(number, {first}) for number in range(201, 213)}}
for number in reversed(first):
    print(first[number], ask(number, {second}))
END"""


def expect(machines: Machines, machine: str, command: str, *shown: str) -> None:
    machines.carry_out(Step(0, "", machine, command, shown))


def follow_the_page(machines: Machines) -> None:
    for step in steps(PAGE):
        machines.carry_out(step)
        if step.section == ON_BOTH_DIRECTORS:
            machines.carry_out(replace(step, machine="lb2"))


def is_sticky(machines: Machines, first: int, second: int) -> bool:
    """Whether both servers are used, and each client reaches the same one at both ports."""
    return machines.prepare("client", SERVERS_OF_TWO_PORTS.format(first=first, second=second)) == "web1 web1\nweb2 web2\n"


def try_the_other_vips(machines: Machines) -> None:
    """One through the tunnel, and both ways to several ports."""
    machines.prepare("lb2", f"cat > /etc/minuteman/vips.d/more.toml <<'END'\n{TUNNELLED}\n{WITH_SEVERAL_PORTS}\nEND")
    expect(machines, "client", "curl -s -m 2 http://10.0.0.100:8080/", "web1")
    machines.prepare("client", f"printf 'address add %s/16 dev eth0\\n' {SOURCES} | ip -batch -")
    until(lambda: is_sticky(machines, 81, 443), "both servers have passed their check, and each client keeps to one")
    assert is_sticky(machines, 21, 50000), "a data connection of FTP follows its control connection"


def lose_the_holder(machines: Machines) -> None:
    """Only lb1 has sync daemons, so the new holder knows nothing of the connections."""
    expect(machines, "client", f"{OPEN}; {ASK}; ask > before; sort -u before", "web1", "web2")
    holder = "lb1" if machines.prepare("lb1", "ip address show dev eth0 to 10.0.0.100") else "lb2"
    expect(machines, holder, "echo c > /proc/sysrq-trigger")
    expect(machines, "client", "ask | diff before -")


def test_the_recipe_keeps_its_promises(tmp_path: Path) -> None:
    with Machines(["lb1", "lb2", "web1", "web2", "client"], tmp_path, WORDS) as machines:
        for server in ("web1", "web2"):
            machines.prepare(server, SERVER)
        machines.prepare("web2", "examples/expose/keepalived/quiet-vip.sh 10.0.0.100")  # as the page prepares web1
        follow_the_page(machines)
        try_the_other_vips(machines)
        lose_the_holder(machines)
