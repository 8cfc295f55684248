"""The recipe for UDP, whose DNS example is carried out from its text with two real servers."""

from collections import Counter
from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.support.documents import steps
from tests.support.machines import Machines
from tests.support.tools import tool
from tests.support.waiting import until

pytestmark = pytest.mark.kernel

PAGE = ROOT / "docs/how-to/udp.md"

# Each server answers with an address that ends in its own number.
UNBOUND = """cat > /run/unbound.conf <<END
server:
    interface: 10.0.0.{number}
    access-control: 10.0.0.0/24 allow
    username: ""
    chroot: ""
    pidfile: /run/unbound.pid
    module-config: iterator
    local-zone: . refuse
    local-data: "example.org. A 192.0.2.{number}"
END
{unbound} -c /run/unbound.conf
"""
# Each query comes from a new socket, as a resolver's does.
QUERIES = r"""python3 -S - <<'END'
import socket
query = b"ab\1\0\0\1\0\0\0\0\0\0\7example\3org\0\0\1\0\1"
for _ in range({count}):
    with socket.socket(type=socket.{kind}) as client:
        client.settimeout(2)
        try:
            client.connect(("198.18.0.53", 53))
            client.send(query if client.type == socket.SOCK_DGRAM else len(query).to_bytes(2) + query)
            print(client.recv(999)[-1])
        except OSError:
            print("lost")
END"""


def answers(machines: Machines, count: int, kind: str = "SOCK_DGRAM") -> Counter[str]:
    return Counter(machines.prepare("web1", QUERIES.format(count=count, kind=kind)).split())


def test_dns_is_balanced_and_a_returning_server_gets_only_its_share(tmp_path: Path) -> None:
    start = {number: UNBOUND.format(number=number, unbound=tool("unbound")) for number in (2, 3)}
    with Machines(["web1", "dns2", "dns3"], tmp_path, {"10.0.0.": "10.61.0."}) as machines:
        for number, script in start.items():
            machines.prepare(f"dns{number}", script)
        machines.prepare("web1", "minuteman init")
        for step in steps(PAGE):
            machines.carry_out(step)
        until(lambda: answers(machines, 4) == {"2": 2, "3": 2}, "both servers answer over UDP")
        until(lambda: answers(machines, 4, "SOCK_STREAM") == {"2": 2, "3": 2}, "both servers answer over TCP")

        # A frozen server sends no ICMP error, so only the check can find it.
        machines.prepare("dns3", "kill -STOP $(cat /run/unbound.pid)")
        until(lambda: answers(machines, 2) == {"2": 2}, "the frozen server is out")
        assert answers(machines, 200) == {"2": 200}

        machines.prepare("dns3", "kill -CONT $(cat /run/unbound.pid)")
        until(lambda: "3" in answers(machines, 2), "the server is back")
        assert answers(machines, 40) == {"2": 20, "3": 20}
