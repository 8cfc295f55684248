"""Real daemons whose state directory is on a full or a read-only file system."""

import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from pyminuteman.api.client import DaemonClient
from tests.support.cluster.daemon_cluster import DaemonCluster

pytestmark = pytest.mark.kernel


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    path = tmp_path / "var"
    path.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "none", str(path)], check=True)
    yield path
    subprocess.run(["umount", "--lazy", str(path)], check=True)


def remount(disk: Path, mode: str) -> None:
    subprocess.run(["mount", "-o", f"remount,{mode}", str(disk)], check=True)


def test_a_daemon_serves_while_it_cannot_save_and_saves_when_it_can(tmp_path: Path, disk: Path) -> None:
    state = disk / "lib/minuteman"
    with DaemonCluster(2, tmp_path) as cluster:
        config = cluster.directory(0) / "config.toml"
        text = config.read_text().replace(f'state_directory = "{cluster.directory(0)}"', f'state_directory = "{state}"')
        config.write_text(text + '[[source]]\nname = "deploy"\nplace = "push:"\n')

        def push(number: int) -> None:
            vip = {"listen": f"tcp://11.0.0.{number}:80", "backend": [{"address": cluster.address(0)}], "check": "http:/?hush"}
            with DaemonClient(cluster.socket(0)) as client:
                client.push("deploy", {"vip": [vip]})

        def all_serve(number: int) -> None:
            def addresses(node: int) -> set[str]:
                with cluster.table(node) as table:
                    return {service.key.address for service in table.snapshot()}

            cluster.wait_until(lambda: addresses(0) == addresses(1) == {f"11.0.0.{number}"}, f"both serve only VIP {number}")

        def problems(*kinds: str) -> str:
            return "\n".join(
                problem["text"] for problem in cluster.ask(0, "/v1/status")["problems"] if problem["kind"] in kinds
            )

        def restart() -> None:
            cluster.signal(0, signal.SIGKILL)
            cluster.wait_ended(0)
            cluster.start([0])
            cluster.wait_until(lambda: cluster.ask(0, "/v1/status")["state"] != "waiting", "it has synced")

        remount(disk, "ro")  # a first boot: not even the directory exists
        cluster.start([0, 1])
        cluster.wait_until(lambda: "Read-only file system" in problems("state"), "it reports the disk")
        push(1)
        all_serve(1)
        assert "pushed-deploy.json" in problems("state")

        with suppress(OSError):
            remount(disk, "rw")
            (disk / "filler").write_bytes(bytes(2 << 20))
        restart()
        assert problems("foreign", "sync_failed", "host") == ""
        assert "have stopped" not in problems("check")
        assert "No space left on device" in problems("state")
        push(2)
        all_serve(2)  # so it still owns the old service, and its peer accepts its new epoch
        assert len(cluster.ask(1, "/v1/members")["members"]) == 2, "it has kept its id"

        (disk / "filler").unlink()
        cluster.wait_until(lambda: not problems("state", "store"), "the problems have gone")
    saved = {"identity.json", "ledger.json", "host-undo.json", "pushed-deploy.json", "store.db"}
    assert saved <= {path.name for path in state.iterdir()}
    assert b"11.0.0.2" in (state / "pushed-deploy.json").read_bytes()
