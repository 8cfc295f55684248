"""A real dockerd for tests, demos and benchmarks, beside any engine that this machine already has.

Its state is in a temporary directory. Its bridge, firewall rules and published ports are in a network namespace, new or given.
It has a private /run, or it would use another engine's containerd. Its one image, ``web``, is this machine's busybox.

The engine and its containers are in a process namespace, so they end with the context, and with the thread that opened it:
open it in the main thread.

Needs root, Docker's engine and busybox.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

INSTALL: Final = "apt-get install docker.io busybox-static"
_READY_SECONDS: Final = 240.0
_COMMAND_SECONDS: Final = 240.0
_LOG_TAIL_CHARS: Final = 2000
_CGROUPS: Final = Path("/sys/fs/cgroup")
_APPLETS: Final = ("sh", "hostname", "httpd", "kill", "mkdir", "sleep", "test", "wget")
_SETTINGS: Final = (
    # Containers outlive the engine, so that one can be seen without the other.
    "--storage-driver vfs --bridge docker0 --live-restore "
    "--default-ulimit nofile=1024:1024"  # raising the limit is not permitted everywhere
)


class DockerError(Exception):
    """The engine did not start, or refused a command; the message quotes its output."""


def why_no_dockerd() -> str | None:
    """None when a dockerd can be started, else the reason."""
    if os.geteuid() != 0:
        return "not root, as dockerd has to be"
    missing = [name for name in ("dockerd", "docker", "busybox", "unshare", "ip") if shutil.which(name) is None]
    return f"no {', '.join(missing)} here: {INSTALL} util-linux iproute2" if missing else None


class Dockerd:
    """An engine; see :func:`open_dockerd`."""

    def __init__(self, directory: Path) -> None:
        self.socket = directory / "d.sock"
        self.settings: dict[str, object] = {}
        """Those of ``daemon.json``, for its next start."""
        self._directory = directory
        self._process: subprocess.Popen[bytes] | None = None

    def launch(self) -> None:
        """Start the engine and wait until it answers; DockerError if it exits or times out."""
        self._start("dockerd", "-H", f"unix://{self.socket}")
        self._wait()

    def launch_on_demand(self) -> None:
        """Start it on the first connection to its socket, as systemd does. Only after :meth:`end`."""
        self._start("systemd-socket-activate", "-l", str(self.socket), "dockerd", "-H", "fd://")

    def _start(self, *command: str) -> None:
        at = self._directory
        (at / "daemon.json").write_text(json.dumps(self.settings))  # not this machine's
        places = f"--config-file {at}/daemon.json -H unix:///run/docker.sock --pidfile {at}/d.pid"
        places += f" --data-root {at}/data --exec-root {at}/exec --cgroup-parent /{at.name}"
        words = [*self.inside, *command, *_SETTINGS.split(), *places.split()]
        with (at / "log").open("ab") as log:
            self._process = subprocess.Popen(words, stdout=log, stderr=log)

    def _wait(self) -> None:
        assert self._process is not None
        end = time.monotonic() + _READY_SECONDS  # noqa: TID251 - a driver
        while subprocess.run([*self.command, "version"], capture_output=True, check=False).returncode:
            if self._process.poll() is not None or time.monotonic() > end:  # noqa: TID251
                raise DockerError(f"dockerd did not start: {self._log_tail()}")
            time.sleep(0.1)

    def end(self) -> None:
        """End the engine; its containers stay."""
        assert self._process is not None
        if self._process.poll() is None:
            kill = f"kill $(cat {self._directory}/d.pid)"  # a pid of the engine's namespace
            subprocess.run([*self.inside, "sh", "-c", kill], check=True)
            self._process.wait(_COMMAND_SECONDS)

    def forget(self) -> None:
        """Detach from the engine, which exits with its namespaces."""
        if self._process is not None:
            self._process.kill()  # nsenter, which waits for it
            self._process.wait()

    @property
    def inside(self) -> list[str]:
        """The prefix that runs a command on the engine's host, where ``docker`` means this engine."""
        at = self._directory
        enter = ["nsenter", f"--net={at}/net", f"--mount={at}/mnt", f"--pid={at}/pid"]
        return [*enter, "env", "DOCKER_HOST=unix:///run/docker.sock"]  # overrides the user's settings

    @property
    def command(self) -> list[str]:
        """``docker``, for this engine."""
        return ["docker", "-H", f"unix://{self.socket}"]

    def docker(self, *words: str, data: bytes = b"") -> str:
        """Run a ``docker`` command and return its output; DockerError if it fails."""
        done = subprocess.run([*self.command, *words], input=data, capture_output=True, check=False, timeout=_COMMAND_SECONDS)
        if done.returncode:
            raise DockerError(f"docker {' '.join(words)}: {done.stderr.decode()}")
        return done.stdout.decode()

    def run(self, name: str, labels: Mapping[str, str], *options: str, command: str = "exec httpd -f -p 80 -h /www") -> None:
        """Start a container, by default a web server on port 80 that answers with its name; DockerError if that fails."""
        labelled = [word for key, value in labels.items() for word in ("--label", f"{key}={value}")]
        script = f"echo -n {name} >/www/index.html; {command}"
        self.docker("run", "-d", "--name", name, *labelled, *options, "web", "/bin/sh", "-c", script)

    def add_image(self, name: str, root: Path, programs: Mapping[str, str], command: Sequence[str] = ()) -> None:
        """Make an image of the directory ``root``, after copying programs of this machine and their libraries into it.

        ``programs`` maps each program's name to its path in the image. ``command`` is the containers' default command.
        """
        for program, place in programs.items():
            executable = shutil.which(program) or program
            linked = subprocess.run(["ldd", executable], capture_output=True, text=True, check=False).stdout
            for path, at in [(executable, place), *((path, path[1:]) for path in re.findall(r"/\S+", linked))]:
                (root / at).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(path, root / at)
        archive = subprocess.run(["tar", "c", "-C", str(root), "."], capture_output=True, check=True).stdout
        self.docker("import", "--change", f"CMD {json.dumps([*command])}", "-", name, data=archive)

    def remove_all(self) -> None:
        """Kill and remove every container; DockerError if one remains."""
        if not (names := self.docker("ps", "-aq").split()):
            return
        # User-mode-linux 6.12 panics if a process is killed in the middle of a fork. A paused one has finished it.
        with suppress(DockerError):  # one of them is not running
            self.docker("pause", *names)
        with suppress(DockerError):  # one of them ended meanwhile
            self.docker("rm", "-f", *names)
        if names := self.docker("ps", "-aq").split():
            self.docker("rm", "-f", *names)

    def _log_tail(self) -> str:
        return (self._directory / "log").read_text(errors="replace")[-_LOG_TAIL_CHARS:].strip()


@contextmanager
def open_dockerd(netns: str | None = None) -> Iterator[Dockerd]:
    """Run an engine for the duration of the context.

    Args:
        netns: The path of the network namespace to run in; None for a new, isolated one.

    Raises:
        DockerError: It does not start.
    """
    directory = Path(tempfile.mkdtemp(prefix="pmm-", dir="/tmp"))  # the path of a socket has 107 bytes at most
    try:
        with _namespaces(directory, netns):
            engine = Dockerd(directory)
            try:
                engine.launch()
                _import_image(engine, directory / "image")
                yield engine
            finally:
                engine.forget()
    finally:
        shutil.rmtree(directory, ignore_errors=True)


@contextmanager
def _namespaces(directory: Path, netns: str | None) -> Iterator[None]:
    """Create namespaces, linked as ``net``, ``mnt`` and ``pid`` in the directory. Their processes die with the holder."""
    # Docker 20.10 writes /etc/docker/key.json at its first start, whatever its options. In a guest that folder is read-only.
    mounts = "".join(f"mount -t tmpfs none {path} && " for path in ("/run", "/etc/docker") if Path(path).is_dir())
    begin = f"{mounts}{'true' if netns else 'ip link set lo up'} && echo && exec cat"
    command = ["setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    command += [*([] if netns else ["--net"]), "sh", "-c", begin]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdin is not None  # for the type checker
        assert holder.stdout is not None
        try:
            if not holder.stdout.readline():  # without a /run of its own it would take another engine's place
                raise DockerError("cannot create namespaces for dockerd")
            (directory / "net").symlink_to(netns or f"/proc/{holder.pid}/ns/net")
            (directory / "mnt").symlink_to(f"/proc/{holder.pid}/ns/mnt")
            (directory / "pid").symlink_to(f"/proc/{holder.pid}/ns/pid_for_children")
            yield
        finally:
            holder.stdin.close()
            holder.wait(_COMMAND_SECONDS)
            for pattern in ("*/{}/*/", "*/{}/", "{}/*/", "{}/"):  # cgroup v1 (by controller), then v2
                for group in _CGROUPS.glob(pattern.format(directory.name)):
                    with suppress(OSError):  # an alias of one already removed, or not empty yet
                        group.rmdir()


def _import_image(engine: Dockerd, root: Path) -> None:
    (root / "www").mkdir(parents=True)
    (root / "tmp").mkdir()
    (root / "bin").mkdir()
    for name in _APPLETS:
        (root / "bin" / name).symlink_to("busybox")
    engine.add_image("web", root, {"busybox": "bin/busybox"})
