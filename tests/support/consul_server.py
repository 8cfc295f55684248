"""A real Consul with ACLs, on loopback. ``tools/fetch_consul.sh`` fetches it."""

import http.client
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.servers.etcd_server import free_ports
from tests.support.waiting import PATIENCE_SECONDS, until

PROGRAM = Path(os.environ.get("PMM_CONSUL", Path(__file__).parents[2] / ".cache/consul")) / "consul"
_ADMIN = "00000000-0000-4000-8000-000000000001"


@dataclass
class Consul:
    port: int

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def ask(self, method: str, path: str, body: object = None) -> Any:
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_SECONDS)) as connection:
            connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body), {"X-Consul-Token": _ADMIN})
            response = connection.getresponse()
            text = response.read()
        if response.status != 200:
            raise OSError(f"{path}: {response.status} {text!r}")
        return json.loads(text or b"null")

    def run(self, command: str) -> None:
        environment = {"PATH": str(PROGRAM.parent), "CONSUL_HTTP_ADDR": self.url, "CONSUL_HTTP_TOKEN": _ADMIN}
        subprocess.run(["/bin/sh", "-c", command], env=environment, check=True, timeout=PATIENCE_SECONDS)

    def is_ready(self) -> bool:
        try:
            return bool(self.ask("GET", "acl/policies") and self.ask("GET", "catalog/nodes"))
        except OSError:
            return False


@pytest.fixture
def real_consul(tmp_path: Path) -> Iterator[Consul]:
    with running_consul(tmp_path) as consul:
        yield consul


@contextmanager
def running_consul(tmp_path: Path) -> Iterator[Consul]:
    """Everything is allowed, unless a token's policy denies it."""
    if not PROGRAM.exists():
        pytest.skip(f"there is no {PROGRAM}: tools/fetch_consul.sh fetches it, or says why it cannot")
    api, server, gossip = free_ports(3)
    config = {
        "disable_update_check": True,
        "bind_addr": "127.0.0.1",
        "client_addr": "127.0.0.1",
        "node_name": "one",
        "ports": {"http": api, "server": server, "serf_lan": gossip, "serf_wan": -1, "dns": -1, "grpc": -1},
        "connect": {"enabled": False},
        "primary_datacenter": "dc1",
        "acl": {"enabled": True, "default_policy": "allow", "tokens": {"master": _ADMIN}},
    }
    path = tmp_path / "consul.json"
    path.write_text(json.dumps(config))
    with subprocess.Popen([PROGRAM, "agent", "-dev", "-log-level=warn", f"-config-file={path}"], env={}) as process:
        try:
            consul = Consul(api)
            until(consul.is_ready)
            yield consul
        finally:
            process.kill()
