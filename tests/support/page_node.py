"""A real node that serves the page on loopback. It has a process of its own, so that a test can freeze or restart it.

Its kernel is the fake one, so it needs no privileges, and sends nothing to its backends.
"""

import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import trustme

from pyminuteman.api.client import DaemonClient
from tests.support.waiting import until

TOKEN = "the-token-of-this-test"  # noqa: S105 - for a node on loopback

_MAIN = """
import json, sys
from pyminuteman import open_node
from pyminuteman.testing.fake_kernel import FakeKernel

kernel, (arguments, failing) = FakeKernel(), json.loads(sys.argv[1])
for backend in failing:
    kernel.set_healthy(backend, False)
with open_node(kernel=kernel, api=True, **arguments):
    print("ready", flush=True)
    for line in sys.stdin:
        kernel.set_healthy(*json.loads(line))
"""


def vip_of(number: int) -> str:
    return f"tcp://198.18.{number // 250}.{number % 250 + 1}:80"


def backends_of(number: int) -> list[str]:
    return [f"10.{side}.{number // 250}.{number % 250 + 1}:8080" for side in (1, 2)]


def title_of(number: int) -> str:
    """Long enough to wrap on a phone."""
    return f"Café {number}" if number % 50 == 3 else f"service-{number} of the team that looks after orders and their payments"


def free_place() -> str:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


class PageNode:
    """``url`` has the token as its password, with which a browser logs in.

    ``vips`` is a number of ordinary VIPs, or the entries of a file. ``arguments`` are those of ``open_node``.
    """

    def __init__(self, directory: Path, vips: int | Sequence[Mapping[str, Any]], *, tls: bool, **arguments: object) -> None:
        directory.mkdir(exist_ok=True)
        self._directory, self._failing, self._arguments = directory, set[str](), arguments
        place = free_place()
        self.url = f"{'https' if tls else 'http'}://anna:{TOKEN}@{place}/"
        self.socket = directory / "api.sock"
        self._api = {"socket": str(self.socket), "tcp": place, "token_file": str(directory / "tokens")}
        if tls:
            pem = directory / "server.pem"
            pem.touch(0o600)
            trustme.CA().issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
            self._api |= {"cert": str(pem), "key": str(pem)}
        if isinstance(vips, int):
            vips = [{"listen": vip_of(at), "title": title_of(at), "backend": backends_of(at)} for at in range(vips)]
        (directory / "vips.json").write_text(json.dumps({"vip": vips}))
        self._vips = len(vips)

    def start(self, token: str = TOKEN) -> None:
        tokens = self._directory / "tokens"
        tokens.touch(0o600)
        tokens.write_text(token)
        arguments = {
            "name": "web1",
            "state_directory": str(self._directory / "state"),
            "sources": {"files": f"file:{self._directory}/vips.json"},
            "settings": {"api": self._api, "health": {"interval_seconds": 1, "rise": 1, "fall": 1}},
            **self._arguments,
        }
        command = [sys.executable, "-c", _MAIN, json.dumps([arguments, sorted(self._failing)])]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._process.stdout is not None
        assert self._process.stdout.readline() == "ready\n"
        if self._vips:
            until(self._has_checked_all, "the first checks")

    def _has_checked_all(self) -> bool:
        vips = self.get("/v1/backends")["vips"]
        return len(vips) == self._vips and all(row["last_check"] for vip in vips for row in vip["backends"])

    def stop(self) -> None:
        self.thaw()
        self._process.communicate()

    def kill(self) -> None:
        with self._process:
            self._process.kill()

    def freeze(self) -> None:
        self._process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._process.send_signal(signal.SIGCONT)

    def get(self, path: str) -> Any:
        with DaemonClient(self.socket) as client:
            return client.get(path)

    def drain(self, **target: str) -> None:
        with DaemonClient(self.socket) as client:
            client.drain(**target)

    def backend(self, place: str) -> Any:
        rows = (row for vip in self.get("/v1/backends")["vips"] for row in vip["backends"])
        return next(row for row in rows if f"{row['address']}:{row['port']}" == place)

    def set_healthy(self, backends: Sequence[str], *, healthy: bool) -> None:
        """Return when the node's checks have noticed."""
        assert self._process.stdin is not None
        for place in backends:
            (self._failing.discard if healthy else self._failing.add)(place)
            print(json.dumps([place, healthy]), file=self._process.stdin, flush=True)
        until(lambda: all(self.backend(place)["health"]["healthy"] is healthy for place in backends), "the checks")


@contextmanager
def page_node(
    directory: Path, vips: int | Sequence[Mapping[str, Any]], *, tls: bool = False, **arguments: object
) -> Iterator[PageNode]:
    node = PageNode(directory, vips, tls=tls, **arguments)
    try:
        node.start()
        yield node
    finally:
        node.kill()
