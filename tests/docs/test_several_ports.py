"""The recipes for ports that belong together, with vsftpd, FreeRADIUS and coturn on both nodes of a floating address."""

import ftplib
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.support.documents import blocks
from tests.support.lan import Lan
from tests.support.tools import tool

pytestmark = pytest.mark.kernel

PAGE = ROOT / "docs/how-to/several-ports.md"
SOURCES = [f"203.0.113.{number}" for number in range(20, 26)]
RADIUS = """
libdir = /usr/lib/freeradius
thread pool {{
  start_servers = 1
}}
client outside {{
  ipaddr = 203.0.113.0/24
  secret = testing
}}
modules {{
  always ok {{
    rcode = ok
  }}
}}
policy {{
  sign {{
    update reply {{
      &Reply-Message := "n{node}"
    }}
  }}
}}
server default {{
  listen {{
    type = auth
    ipaddr = *
    port = 1812
  }}
  listen {{
    type = acct
    ipaddr = *
    port = 1813
  }}
  authorize {{
    update control {{
      &Auth-Type := Accept
    }}
    sign
  }}
  accounting {{
    sign
    ok
  }}
}}
"""


def shown(section: str, language: str) -> str:
    (lines,) = (lines for title, kind, _, lines in blocks(PAGE) if (title, kind) == (section, language))
    return "\n".join([*lines, ""])


@pytest.fixture(scope="module")
def lan(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lan]:
    with Lan(tmp_path_factory.mktemp("lan"), 2) as lan:
        lan.ip("far", *(f"address add {source}/24 dev wan" for source in SOURCES))
        lan.start(f'host.floating = ["{lan.floating}"]', "# none yet")
        yield lan


def serve(lan: Lan, section: str, commands: dict[int, list[str]], listening: str) -> None:
    """Start the servers, and wait until both get their clients' addresses."""
    for node, command in commands.items():
        lan.cluster.namespaces.start(node, command)
    lan.until(lambda: all(listening in lan.run(node, "ss -Hlntu") for node in lan.nodes), "the servers listen")
    lan.say(shown(section, "toml"))

    def is_served(node: int) -> bool:
        vips = [vip for vip in lan.cluster.ask(node, "/v1/backends")["vips"] if f":{vip['port']} " in listening]
        return [(row["state"], row["sees"]) for vip in vips for row in vip["backends"]] == 2 * [("in", "client")]

    lan.until(lambda: all(map(is_served, lan.nodes)) and lan.answerers(), "the VIP is served")
    for node in lan.nodes:
        assert lan.cluster.post(node, "/v1/wait", {"until": "balanced", "source": "files"})["over"]
    # A new VIP uses unchecked backends, but only until the first has passed. The others' clients would then move.
    asked = [
        (node, {"until": "ready", "backend": lan.address(own) + listening.strip()}) for node in lan.nodes for own in lan.nodes
    ]
    lan.until(lambda: all(lan.cluster.post(node, "/v1/wait", body)["over"] for node, body in asked), "both servers have passed")


def test_ftp_clients_download_from_their_own_server_also_during_a_drain(lan: Lan, tmp_path: Path) -> None:
    commands = {}
    for node in lan.nodes:
        files = tmp_path / f"n{node}"
        files.mkdir(0o755)
        (files / "name").write_text(files.name)
        own = f"listen=YES\nanonymous_enable=YES\nanon_root={files}\nsecure_chroot_dir={files}\n"
        in_guest = "seccomp_sandbox=NO\nisolate=NO\nisolate_network=NO\none_process_model=YES\n"
        (tmp_path / f"{node}.conf").write_text(own + in_guest + shown("Passive FTP", "ini"))
        commands[node] = [tool("vsftpd"), str(tmp_path / f"{node}.conf")]
    serve(lan, "Passive FTP", commands, ":21 ")

    def download(session: ftplib.FTP) -> str:
        lines: list[str] = []
        session.retrlines("RETR name", lines.append)
        return lines[0]

    with ExitStack() as stack:

        def log_in(source: str) -> ftplib.FTP:
            session = ftplib.FTP(lan.floating, "anonymous", timeout=30, source_address=(source, 0))  # noqa: S321
            return stack.enter_context(closing(session))

        with lan.inside("far"):
            sessions = list(map(log_in, SOURCES[:3]))
            servers = list(map(download, sessions))
        assert set(servers) == {"n0", "n1"}
        lan.cluster.post(0, "/v1/drain", {"backend": f"{lan.address(1)}:21"})
        lan.until(lambda: all("'held'" in str(lan.cluster.ask(node, "/v1/backends")) for node in lan.nodes), "it drains")
        with lan.inside("far"):
            assert [download(log_in(source)) for source in SOURCES[3:]] == 3 * ["n0"]
            assert list(map(download, sessions)) == servers


def test_a_radius_login_and_its_accounting_reach_one_server(lan: Lan, tmp_path: Path) -> None:
    commands = {}
    for node in lan.nodes:
        (tmp_path / f"n{node}.conf").write_text(RADIUS.format(node=node))
        commands[node] = [tool("freeradius"), "-f", "-l", "stdout", "-d", str(tmp_path), "-n", f"n{node}"]
    serve(lan, "RADIUS", commands, ":1812 ")

    def server_of(source: str, port: int, kind: str) -> str:
        request = f"echo 'User-Name = ann, Packet-Src-IP-Address = {source}'"
        answer = lan.run("far", f"{request} | {tool('radclient')} -x {lan.floating}:{port} {kind} testing")
        return answer.partition('Reply-Message = "')[2][:2]

    pairs = {(server_of(source, 1812, "auth"), server_of(source, 1813, "acct")) for source in SOURCES[:3]}
    assert pairs == {("n0", "n0"), ("n1", "n1")}


COOKIE = 0x2112A442
ALLOCATE, CREATE_PERMISSION, SEND = 0x3, 0x8, 0x16
PEER, DATA, RELAYED, TRANSPORT = 0x12, 0x13, 0x16, 0x19


def stun(method: int, attributes: dict[int, bytes]) -> bytes:
    """A message of RFC 8489. The values here need no padding."""
    body = b"".join(struct.pack("!HH", kind, len(value)) + value for kind, value in attributes.items())
    return struct.pack("!HHI", method, len(body), COOKIE) + os.urandom(12) + body


def attribute(message: bytes, wanted: int) -> bytes:
    at = 20
    while (header := struct.unpack_from("!HH", message, at))[0] != wanted:
        at += 4 + header[1] + -header[1] % 4
    return message[at + 4 : at + 4 + header[1]]


def call(lan: Lan, source: str, peer_source: str) -> None:
    """A peer sends to the relay that a client has allocated, and gets its answer (RFC 8656)."""
    with lan.inside("far"):
        client, peer = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
    with client, peer:
        for end, address in (client, source), (peer, peer_source):
            end.bind((address, 0))
            end.settimeout(30)
        client.connect((lan.floating, 3478))
        client.send(stun(ALLOCATE, {TRANSPORT: bytes([socket.IPPROTO_UDP, 0, 0, 0])}))
        port, relay = struct.unpack("!2xHI", attribute(client.recv(999), RELAYED))
        peer.connect((socket.inet_ntoa((relay ^ COOKIE).to_bytes(4)), port ^ COOKIE >> 16))
        place = peer.getsockname()[1] ^ COOKIE >> 16, int.from_bytes(socket.inet_aton(peer_source)) ^ COOKIE
        of_peer = {PEER: struct.pack("!HHI", 1, *place)}
        client.send(stun(CREATE_PERMISSION, of_peer))
        client.recv(999)
        peer.send(b"ping")
        assert attribute(client.recv(999), DATA) == b"ping"
        client.send(stun(SEND, of_peer | {DATA: b"pong"}))
        assert (peer.recv(9), peer.getpeername()[0]) == (b"pong", lan.floating)


def test_turn_relays_a_call_through_either_server(lan: Lan, tmp_path: Path) -> None:
    commands = {}
    for node in lan.nodes:
        own = f"no-auth\nno-cli\nno-tls\nno-dtls\nno-tcp\nrelay-threads=1\nlog-file=stdout\nuserdb={tmp_path}/{node}.db\n"
        text = shown("TURN", "ini").replace(f"={lan.address(0)}\n", f"={lan.address(node)}\n")
        (tmp_path / f"{node}.conf").write_text(f"{own}pidfile={tmp_path}/{node}.pid\n{text}")
        commands[node] = [tool("turnserver"), "-c", str(tmp_path / f"{node}.conf")]
    serve(lan, "TURN", commands, ":3478 ")
    call(lan, *SOURCES[:2])
    lan.cluster.post(0, "/v1/drain", {"backend": f"{lan.address(0)}:3478"})
    lan.until(lambda: all(f"{lan.address(0)}:0 " not in lan.run(node, "ipvsadm -Ln") for node in lan.nodes), "it is out")
    call(lan, *SOURCES[2:4])
