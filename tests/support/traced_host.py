"""A balanced host on which tests break one thing, run ``minuteman trace``, and type the line that it prints."""

import contextlib
import io
import json
import shlex
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from pyminuteman.cli import main
from tests.support.balanced_host import CONTAINER, FIRST, HOST, OUTSIDE, SIZE, VIPS, BalancedHost
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.waiting import until

PORT = 8080
PLACES = {4: f"{VIPS[4]}:80", 6: f"[{VIPS[6]}]:80"}


class TracedHost(BalancedHost):
    directory = Path()

    def minuteman(self, *words: str) -> tuple[int, str]:
        """Run the command on the host, in this process. Return its exit code and all that it printed."""
        printed = io.StringIO()
        with self.cluster.namespaces.inside(HOST), contextlib.redirect_stdout(printed), contextlib.redirect_stderr(printed):
            return main(words), printed.getvalue()

    def type(self, line: str, node: int = HOST) -> None:
        if line.startswith("minuteman doctor"):
            self.doctor(*shlex.split(line, comments=True)[2:])
        else:
            self.run(node, "sh", "-ec", line)

    def doctor(self, *words: str) -> list[dict[str, Any]]:
        files = ("--state-directory", str(self.directory / "state"), "--api-socket", str(self.directory / "no.sock"))
        return list(json.loads(self.minuteman("doctor", "--ipv6", "-o", "json", *files, *words)[1])["findings"])

    def firewall_findings(self, *words: str) -> list[dict[str, Any]]:
        return [
            finding for finding in self.doctor(*words) if finding["id"] == "network.firewall" and finding["severity"] != "ok"
        ]

    def trace(self, vip: str, client: int = HOST, *words: str) -> dict[str, Any]:
        """Packets cross these namespaces within the call that sends them, so a short timeout is enough on a busy machine."""
        place = () if client == HOST else ("--from", self.cluster.namespaces.namespace(client))
        socket = ("--socket", str(self.directory / "no.sock"))
        code, printed = self.minuteman("trace", vip, "-o", "json", "--timeout", "0.3", *socket, *place, *words)
        assert printed.startswith("{"), printed
        report: dict[str, Any] = json.loads(printed)
        assert code == report["lost"]
        return report

    def assert_fixed(self, version: int, client: int, step: str, owner: str | None = None) -> dict[str, Any]:
        """The trace names this step, and after its line has been typed a real client is served."""
        report = self.trace(PLACES[version], client)
        lost: dict[str, Any] = report["connections"][0]
        assert (report["lost"], lost["kind"], lost["step"], lost["owner"]) == (True, "vip", step, owner), report
        assert "probably" not in lost["what"]
        self.type(lost["fix"])
        until(lambda: self.is_served(version, client), f"{lost} is fixed")
        return lost

    def is_served(self, version: int, client: int) -> bool:
        with self.socket(client, version) as connection, contextlib.suppress(OSError):
            connection.settimeout(2)
            connection.connect((VIPS[version], 80))
            connection.sendall(b"who")
            return connection.recv(99).startswith(b"n")
        return False

    def backend(self, version: int, node: int = FIRST) -> str:
        return f"{self.address(node, 4)}:{PORT}" if version == 4 else f"[{self.address(node, 6)}]:{PORT}"


@contextlib.contextmanager
def host_without_daemon(directory: Path, engine: str) -> Iterator[TracedHost]:
    """Port 80 of each VIP leads to a server on node FIRST, and all clients have been served once."""
    with contextlib.ExitStack() as stack:
        spaces = stack.enter_context(contextlib.closing(ClusterNamespaces(SIZE, ipv6=True)))
        host = TracedHost(cast("DaemonCluster", SimpleNamespace(namespaces=spaces)), stack)
        host.directory = directory
        host.doctor("--fix", "--masquerade", engine)
        for version, vip in VIPS.items():
            host.serve(FIRST, version, PORT)
            host.type(
                f"ip address add {vip} dev minuteman; ipvsadm -A -t {PLACES[version]} -s rr; "
                f"ipvsadm -a -t {PLACES[version]} -r {host.backend(version)} -m"
            )
        until(
            lambda: all(host.is_served(version, node) for version in VIPS for node in (HOST, CONTAINER, OUTSIDE)),
            "all are served",
        )
        yield host
