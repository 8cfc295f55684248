"""The daemon confined as an engine confines it, by the same means: a read-only /proc/sys, fewer rights, namespaces of its own.

tests/packaging/container_image.py has the real image in a real engine.
"""

import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.api.client import DaemonClient
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.host.sysctls import read_sysctl, write_sysctl
from tests.support.host_namespaces import Greeter, greeting
from tests.support.kernel import ip
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

SYSCTLS = [f"net.ipv4.vs.{name}" for name in ("conntrack", "expire_nodest_conn", "expire_quiescent_template")]
READ_ONLY = "mount --bind /proc/sys /proc/sys; mount -o remount,bind,ro /proc/sys"
IMAGE = "export MINUTEMAN_CONTAINER=1"
VIP = '[[vip]]\nlisten = "tcp://11.0.0.1:80"\n[[vip.backend]]\naddress = "10.5.0.2"\nport = 8080\n'


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Path]:
    """The directory of a host with a backend, and a listener where an engine would have one."""
    ip("addr add 10.5.0.2/32 dev lo")
    (tmp_path / "state").mkdir()
    (tmp_path / "vips.toml").write_text(VIP)
    (tmp_path / "config.toml").write_text(
        f'[node]\nbind = "127.0.0.1:0"\nstate_directory = "{tmp_path}/state"\nrealtime = false\n'
        f'[api]\nsocket = "{tmp_path}/run/minuteman/api.sock"\n[[source]]\nname = "files"\n'
        f'place = "file:{tmp_path}/vips.toml"\n'
    )
    with socket.socket(socket.AF_UNIX) as engine, Greeter("10.5.0.2", 8080, b"backend"):
        engine.bind(str(tmp_path / "engine.sock"))
        engine.listen()
        yield tmp_path


@contextmanager
def daemon(host: Path, *preparations: str, prefix: str = "", options: str = "") -> Iterator[subprocess.Popen[bytes]]:
    start = f"exec {prefix} {sys.executable} -m pyminuteman run --config {host}/config.toml {options}"
    script = "; ".join([f"mount --bind {host}/state {host}/state", *preparations, start])
    with (host / "log").open("wb") as log, subprocess.Popen(["unshare", "--mount", "sh", "-ec", script], stderr=log) as process:
        try:
            yield process
        finally:
            process.terminate()


def errors(host: Path) -> list[str]:
    return re.findall(r"ERROR (.*)", (host / "log").read_text())


def status_once_balancing(host: Path) -> Any:
    until(lambda: greeting("11.0.0.1", 80, 3) == "backend", (host / "log").read_text)
    until((host / "run/minuteman/api.sock").exists, (host / "log").read_text)
    with DaemonClient(host / "run/minuteman/api.sock", timeout_seconds=PATIENCE_SECONDS) as client:
        return client.get("/v1/status")


def test_all_that_the_container_lacks_is_said_at_once(host: Path) -> None:
    apart = "unshare --net setpriv --bounding-set=-net_admin --inh-caps=-net_admin"
    with daemon(host, IMAGE, READ_ONLY, f"mount -t tmpfs none {host}/state", prefix=apart) as process:
        assert process.wait(120) == 78
    assert [re.findall(r"Add (--\S+)", line) for line in errors(host)] == [["--volume"], ["--network"], ["--cap-add"]]


def test_the_image_refuses_to_start_until_the_host_has_the_sysctls(host: Path) -> None:
    with daemon(host, IMAGE, READ_ONLY) as process:
        assert process.wait(120) == 78
    (error,) = errors(host)
    assert list((host / "state").iterdir()) == []
    (words,) = re.findall(r"sysctl -w (.*?),", error)
    assert words.split() == [f"{name}=1" for name in SYSCTLS]
    for name in SYSCTLS:
        write_sysctl(name, "1")
    with daemon(host, IMAGE, READ_ONLY):
        status_once_balancing(host)
    assert errors(host) == []


def test_a_privileged_container_sets_the_sysctls_itself(host: Path) -> None:
    with daemon(host, IMAGE):
        status_once_balancing(host)
    assert errors(host) == []


def test_outside_the_image_a_refused_sysctl_is_an_error_and_the_rest_is_set_up(host: Path) -> None:
    write_sysctl(SYSCTLS[0], "1")
    with daemon(host, READ_ONLY):
        steps = {step["step"]: step["ok"] for step in status_once_balancing(host)["host"]}
        with Greeter("0.0.0.0", 22, b"ssh"):  # noqa: S104 - what the packet filter must not expose at a VIP
            until(lambda: greeting("11.0.0.1", 22, 3) == "ConnectionRefusedError")
    assert [steps[f"sysctl {name}"] for name in SYSCTLS] == [True, False, False]
    (error,) = errors(host)
    assert f"sysctl -w {SYSCTLS[1]}=1" in error


def test_a_refused_sysctl_hinders_no_other_step_and_is_forgotten_once_it_is_set(monkeypatch: pytest.MonkeyPatch) -> None:
    def write(name: str, value: str, netns: str | None) -> None:
        write_sysctl(name, "much" if name == SYSCTLS[0] else value, netns)  # the kernel refuses that

    monkeypatch.setattr("pyminuteman.host.sysctls.write_sysctl", write)
    with HostSetup(HostSettings()) as setup:
        with pytest.raises(HostSetupError, match="conntrack cannot be set"):
            setup.set_up()
        assert [finding.id for finding in setup.check() if not finding.ok] == [f"sysctl.{SYSCTLS[0]}"]
        write_sysctl(SYSCTLS[1], "0")
        with pytest.raises(HostSetupError, match="conntrack cannot be set"):
            setup.audit([], [])
        assert read_sysctl(SYSCTLS[1]) == "1"
        write_sysctl(SYSCTLS[0], "1")
        setup.audit([], [])
        assert [step for step in setup.status() if not step.ok] == []
