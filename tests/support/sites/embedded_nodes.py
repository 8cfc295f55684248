"""Programs that embed a node, on hosts with a real kernel."""

import contextlib
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from pyminuteman import IPVSTable, Scope
from pyminuteman.membership import Key, save_key_file
from tests.support.balanced_host import LONG_HOLD, Server
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.waiting import until

VIP = ("198.18.0.1", 80)
SECONDS = 120
CORE_ONLY = f"""
import runpy, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
for name in "msgspec anyio httpx2 h11 starlette jinja2 click rich yaml dns".split():
    sys.modules[name] = None
{LONG_HOLD}
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""


class Hosts:
    def __init__(self, spaces: ClusterNamespaces, directory: Path, stack: contextlib.ExitStack) -> None:
        self.spaces, self.directory, self.stack = spaces, directory, stack
        self.key_file = directory / "cluster.key"
        save_key_file(self.key_file, [Key.generate()])

    def address(self, host):
        return str(self.spaces.address(host))

    def serve(self, host):
        with self.spaces.inside(host):
            server = Server(socket.create_server((self.address(host), 8080)), f"n{host}")
        self.stack.callback(server.close)

    def start(self, host, program, *words, **more):
        """Run a program with the core dependencies only."""
        with (self.directory / f"log{host}").open("w") as log:
            command = [sys.executable, "-c", CORE_ONLY, str(program), *map(str, words)]
            return self.spaces.start(host, command, stdout=log, stderr=subprocess.STDOUT, **more)

    def log(self, host):
        return (self.directory / f"log{host}").read_text()

    def until(self, true):
        def logs():
            return "\n".join(
                [str(self.weights(0)), *(path.read_text()[-3000:] for path in sorted(self.directory.glob("log*")))]
            )

        until(true, logs, SECONDS)

    def weights(self, host):
        with self.spaces.inside(host), IPVSTable(scope=Scope.everything()) as table:
            return {f"{row.address}:{row.port}": row.weight for service in table for row in table[service]}

    def connect(self, host, vip=VIP):
        with self.spaces.inside(host):
            client = socket.socket()
        client.settimeout(30)
        try:
            client.connect(vip)
        except OSError:
            client.close()
            raise
        return client

    def who(self, host, vip=VIP):
        try:
            with self.connect(host, vip) as client:
                return ask(client)
        except OSError as error:
            return repr(error)


def ask(client):
    client.sendall(b"?")
    return client.recv(99).decode()


@pytest.fixture
def hosts(tmp_path):
    with ClusterNamespaces(3) as spaces, contextlib.ExitStack() as stack:
        yield Hosts(spaces, tmp_path, stack)


SERVER = """
import socket, sys
with socket.create_server(("", int(sys.argv[1]))) as server:
    while True:
        try:
            with server.accept()[0] as client:
                client.recv(99) and client.sendall(sys.argv[1].encode())
        except OSError:
            pass
"""
