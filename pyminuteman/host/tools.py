"""Runs nft and iptables, with a time limit."""

import os
import shutil
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from pyminuteman._system.capabilities import Capability, add_ambient, in_own_thread
from pyminuteman._system.exit_status import reporting, split_report
from pyminuteman.host.netns.namespaces import in_namespace

TIMEOUT_SECONDS: Final = 30.0
"""The time limit per command: a transaction of 50,000 elements takes about one second."""
_SYSTEM_PATHS: Final = "/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin"
_ERROR_MAX: Final = 300


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of a command."""

    code: int
    """The exit code: 127 if there is no such program, 126 if it cannot be started, 125 if unknown, 124 after a timeout."""
    output: str = ""
    error: str = ""
    """Its stderr as one line, truncated."""

    @property
    def ok(self) -> bool:
        return self.code == 0


def find(name: str) -> str | None:
    """Find a program in the system directories; a service's PATH may be anything."""
    return shutil.which(name, path=_SYSTEM_PATHS)


def run(command: Sequence[str], *, stdin: str = "", netns: str | None = None, extra: Mapping[str, str] | None = None) -> Answer:
    """Run a program, in a network namespace.

    CAP_NET_ADMIN and CAP_NET_RAW, if we have them, are made ambient: otherwise a non-root process loses them on ``exec``.

    Raises:
        HostSetupError: The namespace cannot be entered.
    """
    path = find(command[0])
    if path is None:
        return Answer(127, error=f"there is no {command[0]} on this machine")
    work = partial(_run, [path, *command[1:]], stdin, extra or {})
    # Ambient capabilities are per thread: keep them off the caller's, which may start other programs.
    return in_own_thread(work) if netns is None else in_namespace(netns, work)


def _run(command: Sequence[str], stdin: str, extra: Mapping[str, str]) -> Answer:
    with suppress(OSError):  # the program says what it lacks
        add_ambient({Capability.NET_ADMIN, Capability.NET_RAW})
    environment = {"PATH": _SYSTEM_PATHS, "LC_ALL": "C.UTF-8", "HOME": "/", **extra}
    name = os.path.basename(command[0])  # noqa: PTH119
    try:
        process = subprocess.Popen(  # noqa: S603 - a path that we have found, and arguments of our own
            reporting(command),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment,
            cwd="/",
            start_new_session=True,  # so that ^C on the terminal cannot interrupt it half way
        )
    except OSError as error:
        return Answer(126, error=f"{error.filename or command[0]}: {error.strerror}")
    with process:
        try:
            stdout, stderr = process.communicate(stdin.encode(), TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            return Answer(124, error=f"{name} did not end within {TIMEOUT_SECONDS:g} s")
    stderr, code = split_report(stderr)
    if code is None:
        return Answer(125, error=f"{name} ended without an exit status")
    # iptables repeats a warning for each rule with a conntrack label, which would leave no room for the error.
    line = " ".join(" ".join(dict.fromkeys(stderr.decode("utf-8", "replace").splitlines())).split())
    return Answer(code, stdout.decode("utf-8", "replace"), line[:_ERROR_MAX])
