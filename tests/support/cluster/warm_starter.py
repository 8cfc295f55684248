"""Starts daemons by forking a preloaded process, which saves each of them its imports.

Run as `python -m tests.support.cluster.warm_starter`, it reads JSON lines on standard input and replies on standard
output; :class:`tests.support.cluster.daemon_cluster.DaemonCluster` is its client. It has one thread, so forking it is safe, and
it is the parent of what it starts, so a process id that it signals cannot have been reused. When its standard input ends it
kills them all.

    {"hello": true}                     {"ready": true}
    {"start": "n0", "netns": "/run/netns/x", "log": "/tmp/n0/log", "words": ["run", "--config", "/tmp/n0/config.toml"]}
                                        {"started": "n0", "pid": 4711}
    {"signal": "n0", "number": 9}       {"ended": "n0", "code": -9}
    {"clear": true}                     {"cleared": true}, when it has killed them all
"""

import contextlib
import json
import os
import selectors
import signal
import sys
from typing import Any, Final, NoReturn

from pyminuteman._system.libc import libc
from pyminuteman.daemon.imports import loading
from pyminuteman.host.netns.namespaces import enter
from pyminuteman.testing.processes import die_with_parent

_READ_BYTES: Final = 1 << 16
_COPIES_MAX: Final = 6
"""Further daemons share the starter's memory, so that a large cluster fits into its guest."""


def main() -> int:
    """Serve requests until standard input closes."""
    with loading():  # a collection in a child would write to, and so copy, every page of what was imported
        _import_all()
    return _Starter().run()


def _import_all() -> None:
    import pyminuteman.cli.root  # noqa: PLC0415 - preloaded before the first fork
    import pyminuteman.cli.run  # noqa: PLC0415
    import pyminuteman.cli.vips.sources  # noqa: PLC0415
    import pyminuteman.config.load  # noqa: PLC0415
    import pyminuteman.daemon.app  # noqa: PLC0415
    import pyminuteman.daemon.container  # noqa: PLC0415
    import pyminuteman.daemon.heap  # noqa: PLC0415
    import pyminuteman.daemon.logs  # noqa: PLC0415
    import pyminuteman.daemon.privileges  # noqa: PLC0415
    import pyminuteman.daemon.rights  # noqa: PLC0415
    import pyminuteman.membership.driver.priority  # noqa: PLC0415
    import pyminuteman.node.tasks.floating  # noqa: PLC0415, F401


class _Starter:
    def __init__(self) -> None:
        self._pids: dict[str, int] = {}
        self._wakeup_read, self._wakeup_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.set_wakeup_fd(self._wakeup_write)

    def run(self) -> int:
        partial = b""
        with selectors.DefaultSelector() as selector:
            selector.register(0, selectors.EVENT_READ)
            selector.register(self._wakeup_read, selectors.EVENT_READ)
            while True:
                for key, _ in selector.select():
                    if key.fd == self._wakeup_read:
                        os.read(self._wakeup_read, _READ_BYTES)
                        self._reap()
                        continue
                    data = os.read(0, _READ_BYTES)
                    if not data:
                        self._kill_all()
                        return 0
                    *lines, partial = (partial + data).split(b"\n")
                    for line in lines:
                        self._handle(json.loads(line))

    def _handle(self, request: dict[str, Any]) -> None:
        if "hello" in request:
            self._reply(ready=True)
        elif "clear" in request:
            self._kill_all()
            os.unshare(os.CLONE_NEWNET)  # It may outlive the test, whose network it must not keep.
            self._reply(cleared=True)
        elif "start" in request:
            parent = os.getpid()
            pid = os.fork()
            if pid == 0:
                _run_daemon(parent, request, copies_memory=len(self._pids) < _COPIES_MAX)
            self._pids[request["start"]] = pid
            self._reply(started=request["start"], pid=pid)
        elif request["signal"] in self._pids:
            os.kill(self._pids[request["signal"]], request["number"])  # not reaped yet, so the pid is still valid

    def _reap(self) -> None:
        for name, pid in list(self._pids.items()):
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended:
                del self._pids[name]
                self._reply(ended=name, code=os.waitstatus_to_exitcode(status))

    def _kill_all(self) -> None:
        for pid in self._pids.values():
            os.kill(pid, signal.SIGKILL)
        for pid in self._pids.values():
            os.waitpid(pid, 0)
        self._pids.clear()

    def _reply(self, **fields: object) -> None:
        sys.stdout.write(json.dumps(fields) + "\n")
        sys.stdout.flush()


def _run_daemon(parent: int, request: dict[str, Any], *, copies_memory: bool) -> NoReturn:
    """Run the daemon in a forked child, in the requested namespace, without the parent's descriptors and handlers."""
    code = 1
    try:
        die_with_parent(parent)
        if copies_memory and hasattr(libc(), "copy_inherited_memory"):  # only the tests' guests have it: see guest/preload.c
            libc().copy_inherited_memory()
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        log = os.open(request["log"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        devnull = os.open(os.devnull, os.O_RDONLY)
        for number, descriptor in enumerate((devnull, log, log)):
            os.dup2(descriptor, number)
        os.closerange(3, 64)
        os.setsid()
        enter(request["netns"])
        from pyminuteman.cli import main as minuteman  # noqa: PLC0415 - only the child needs it

        code = minuteman(request["words"])
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else 1
    except BaseException:  # noqa: BLE001 - the child must never continue as a second starter
        import traceback  # noqa: PLC0415 - the rare case

        traceback.print_exc()
    finally:
        with contextlib.suppress(Exception):
            sys.stdout.flush()
            sys.stderr.flush()
        os._exit(code)


if __name__ == "__main__":
    sys.exit(main())
