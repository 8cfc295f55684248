"""Which code a real daemon loads, and when. Each daemon is a new interpreter, since the warm starter has imported much."""

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

import dns.message
import dns.query
import dns.rcode
import pytest

from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonError
from pyminuteman.membership import Key, save_key_file
from pyminuteman.vips.naming.allocation import DEFAULT_ZONE
from tests.conftest import ROOT
from tests.support.balanced_host import Server
from tests.support.kernel import ip, ipvsadm
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

NOBODY = 65534
# Prints each module that is looked for, with the user that the process has at that moment.
RECORDING = """
import os, sys

class Recorder:
    def find_spec(self, name, *_):
        if sys._getframe(2).f_code.co_name != "find_spec":  # importlib.util.find_spec imports nothing
            os.write(1, f"{os.geteuid()} {name}\\n".encode())

sys.meta_path.insert(0, Recorder())
from pyminuteman.cli import main
sys.exit(main())
"""
VIPS = '[[vip]]\nlisten = "tcp://11.0.0.1:80"\n[[vip.backend]]\naddress = "10.0.0.1"\nport = 8080\n'
OPTIONAL = {
    "dns",
    "pyminuteman.node.tasks.name_server",
    "pyminuteman.controller.floating.election",
    "pyminuteman.controller.floating.keeper",
    "pyminuteman.controller.kernel.namespaces",
    "pyminuteman.host.floating.wire",
    "pyminuteman.host.trace",
    "pyminuteman.node.tasks.floating",
    "pyminuteman.dns_server.forwarder",
    "pyminuteman.dns_server.server",
}
UNUSED = {
    "httpx2",
    "importlib.metadata",
    "jinja2",
    "rich",
    "yaml",
    "pyminuteman.api.client",
    "pyminuteman.cli.status",
    "pyminuteman.etcd",
    "pyminuteman.doctor.diagnosis",
    "pyminuteman.http_client",
    "pyminuteman.kv.etcd",
    "pyminuteman.node.parts.fake_checks",
    "pyminuteman.sources.consul",
    "pyminuteman.sources.nomad",
    "pyminuteman.sources.docker",
    "pyminuteman.sources.kubernetes",
    "pyminuteman.sources.mesos",
    "pyminuteman.testing",
}


class Daemon:
    """A daemon with a key, one VIP file, and otherwise the default settings."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.config = directory / "config.toml"
        self.client = DaemonClient(directory / "api.sock", timeout_seconds=PATIENCE_SECONDS)
        (directory / "vips.toml").write_text(VIPS)
        save_key_file(directory / "cluster.key", [Key.generate()])
        self.config.write_text(
            f'node.state_directory = "{directory}"\ncluster.key_file = "{directory}/cluster.key"\n'
            f'api.socket = "{directory}/api.sock"\napi.group = ""\n'
            f'[[source]]\nname = "files"\nplace = "file:{directory}/vips.toml"\n'
        )

    @contextmanager
    def running(self, *words: str, code: Path = ROOT) -> Iterator[subprocess.Popen[bytes]]:
        """Enter the block when the VIP is served. Afterwards, the daemon must end in good order."""
        command = [sys.executable, "-c", RECORDING, "run", "--config", str(self.config), *words]
        with (
            (self.directory / "imports").open("w") as imports,
            (self.directory / "log").open("w") as log,
            subprocess.Popen(command, stdout=imports, stderr=log, cwd=code) as process,
        ):
            try:
                until(lambda: process.poll() is not None or "10.0.0.1:8080 -m -w 1" in ipvsadm("-Sn"))
                assert process.poll() is None, self.log()
                until(lambda: "11.0.0.1" in Path("/proc/thread-self/net/fib_trie").read_text())  # the address follows
                socket.create_connection(("11.0.0.1", 80), PATIENCE_SECONDS).close()
                yield process
                process.terminate()
                assert process.wait(PATIENCE_SECONDS) == 0, self.log()
            finally:
                process.kill()

    def operate(self) -> None:
        """Do what operators and their monitoring do."""
        for path in ("status", "vips", "backends", "members", "config", "openapi.json"):
            self.client.get(f"/v1/{path}")
        self.client.post("/v1/reload")
        with socket.socket(socket.AF_UNIX) as scraper:
            scraper.connect(str(self.directory / "api.sock"))
            scraper.sendall(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
            with scraper.makefile("rb") as answer:
                assert b"\nminuteman_" in answer.read()

    def imported_by(self, user: int) -> set[str]:
        lines = map(str.split, (self.directory / "imports").read_text().splitlines())
        return {name for who, name in lines if int(who) == user}

    def log(self) -> str:
        return (self.directory / "log").read_text()


@pytest.fixture
def daemon() -> Iterator[Daemon]:
    ip("link add lan type veth peer name switch", "link set lan up", "link set switch up")
    ip("address add 10.0.0.1/24 dev lan", "route add default via 10.0.0.254")
    # Other users cannot enter pytest's directories.
    with TemporaryDirectory() as name, closing(Server(socket.create_server(("", 8080)), "web")):
        made = Daemon(Path(name))
        with made.client:
            yield made


def test_a_daemon_with_one_vip_file_loads_no_part_that_it_does_not_use(daemon: Daemon) -> None:
    with daemon.running():
        daemon.operate()
    imported = daemon.imported_by(0)
    assert {"pyminuteman.sources.file", "pyminuteman.server.metrics.table"} <= imported, "otherwise nothing was recorded"
    assert not imported & (OPTIONAL | UNUSED)
    assert all(map(find_spec, OPTIONAL | UNUSED)), "a module that has been renamed would never be found"


def test_a_daemon_loads_all_its_parts_before_it_changes_its_user(daemon: Daemon) -> None:
    (daemon.directory / "netns").mkdir()
    for path in (daemon.directory, *daemon.directory.iterdir()):
        os.chown(path, NOBODY, NOBODY)
    settings = (
        "names.dns_bind=127.0.0.1:5353",
        "host.floating=10.0.0.100",
        f"namespaces.directory={daemon.directory}/netns",
    )
    with daemon.running("--user", str(NOBODY), *(f"--set={setting}" for setting in settings)):
        daemon.operate()
        for kind in ("A", "AAAA", "SRV", "SOA", "NS"):
            question = dns.message.make_query(DEFAULT_ZONE, kind, use_edns=0)
            assert dns.query.udp(question, "127.0.0.1", PATIENCE_SECONDS, 5353).rcode() == dns.rcode.NOERROR
    assert daemon.imported_by(0) >= OPTIONAL
    # dnspython takes the size in an EDNS record for a class, and looks for a module of that name. There is none.
    assert daemon.imported_by(NOBODY) <= {"dns.rdtypes.CLASS1232"}


def test_after_an_upgrade_the_daemon_goes_on_and_loads_nothing_of_the_new_release(daemon: Daemon) -> None:
    # Only the file that the upgrade is to change is a copy.
    package = daemon.directory / "installed/pyminuteman"
    package.mkdir(parents=True)
    shutil.copy(ROOT / "pyminuteman/__init__.py", package)
    for path in (ROOT / "pyminuteman").iterdir():
        if path.name not in {"__init__.py", "__pycache__"}:
            (package / path.name).symlink_to(path)
    (daemon.directory / "rules").write_text("")
    with daemon.running(code=package.parent) as process:
        (package / "__init__.py").write_text('__version__ = "99.0.0"\n')
        daemon.operate()
        with daemon.config.open("a") as config:
            config.write(f'[[source]]\nname = "rules"\nplace = "ipvsadm:{daemon.directory}/rules"\n')
        process.send_signal(signal.SIGHUP)
        until(lambda: "nothing was changed: another release" in daemon.log())
        with pytest.raises(DaemonError, match=r"another release .* systemctl restart minuteman"):
            daemon.client.post("/v1/reload")
        assert "reload" in {problem["kind"] for problem in daemon.client.get("/v1/status")["problems"]}
