"""Network namespaces named after their owner, so that those of a killed test can be swept up.

A name is `minuteman-OWNER-START-COUNT-NODE`: the owner's process id, its start time (in ticks since boot, to distinguish a
later process with the same id), the number of the cluster, and the node.
"""

import contextlib
import itertools
import os
import pathlib
import re
import signal
import subprocess
import time
from collections.abc import Iterable, Iterator

from pyminuteman.testing.processes import search_path

_NETNS = pathlib.Path("/run/netns")  # where iproute2 keeps the named ones
_NAME = re.compile(r"(?P<stem>minuteman-(?P<owner>\d+)-(?P<start>\d+)-\d+)-\w+")
_COMMAND_TIMEOUT_SECONDS = 60.0
_END_TIMEOUT_SECONDS = 60.0
_numbers = itertools.count()


class CommandFailedError(Exception):
    """An iproute2 command failed; the message has the command and its error. Earlier batch lines were applied."""


def unused_stem() -> str:
    """A name prefix for a new cluster of this process."""
    return f"minuteman-{os.getpid()}-{_start_ticks(os.getpid())}-{next(_numbers)}"


def of_stem(stem: str) -> list[str]:
    """The existing namespaces with this prefix."""
    return [name for name, match in _ours() if match["stem"] == stem]


def sweep() -> list[str]:
    """Delete the namespaces of dead owners, killing their processes, and return their names.

    Raises:
        TimeoutError: a process in them did not end.
    """
    orphans = [name for name, match in _ours() if _start_ticks(int(match["owner"])) != int(match["start"])]
    delete(orphans)
    return orphans


def delete(names: list[str]) -> None:
    """Kill every other process in these namespaces, then delete them.

    Raises:
        TimeoutError: a process did not end; nothing is deleted.
    """
    if not names:
        return
    namespaces = set()
    for name in names:
        with contextlib.suppress(FileNotFoundError):  # another sweeper was quicker
            namespaces.add(_identity(_NETNS / name))
    deadline = time.perf_counter() + _END_TIMEOUT_SECONDS
    while left := _kill_in(namespaces):
        if time.perf_counter() > deadline:
            raise TimeoutError(f"processes {left} in network namespaces do not end")
        time.sleep(0.005)
    # Continue past namespaces that are half created or already deleted.
    with contextlib.suppress(CommandFailedError):
        run_lines((f"netns delete {name}" for name in names), force=True)


@contextlib.contextmanager
def thread_inside(name: str) -> Iterator[None]:
    """Enter a named namespace temporarily. Sockets and processes created inside stay there."""

    def enter(descriptor: int) -> None:
        os.setns(descriptor, os.CLONE_NEWNET)

    with contextlib.ExitStack() as stack:
        # Both are open before the thread moves, so that the way back cannot fail for want of a descriptor.
        home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        stack.callback(os.close, home)
        there = os.open(_NETNS / name, os.O_RDONLY | os.O_CLOEXEC)
        stack.callback(os.close, there)
        enter(there)
        stack.callback(enter, home)
        yield


def run_lines(lines: Iterable[str], *, namespace: str | None = None, command: str = "ip", force: bool = False) -> None:
    """Run all lines in one `ip` or `bridge` process: starting it costs more than most commands.

    Raises:
        CommandFailedError: a line failed. Later lines are tried only with `force`.
    """
    where = ["-n", namespace] if namespace else []
    run_command([command, *where, *(["-force"] if force else []), "-batch", "-"], "\n".join(lines) + "\n")


def run_command(command: list[str], text: str = "") -> str:
    """Run a command with `text` as input and return its output; CommandFailedError if it fails."""
    done = subprocess.run(
        command,
        input=text,
        capture_output=True,
        text=True,
        check=False,
        env=os.environ | {"PATH": search_path(), "LC_ALL": "C"},
        timeout=_COMMAND_TIMEOUT_SECONDS,
    )
    if done.returncode != 0:
        raise CommandFailedError(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


def _ours() -> list[tuple[str, re.Match[str]]]:
    return [(entry.name, match) for entry in sorted(_NETNS.glob("minuteman-*")) if (match := _NAME.fullmatch(entry.name))]


def _start_ticks(pid: int) -> int | None:
    """When a process started; None if there is no live one of this id."""
    try:
        status = pathlib.Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return None
    # proc(5): the name, field 2, may have blanks and brackets; field 3 is the state, 22 the start.
    columns = status.rpartition(")")[2].split()
    return None if columns[0] in "ZX" else int(columns[19])


def _kill_in(namespaces: set[tuple[int, int]]) -> list[int]:
    killed = []
    for entry in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has ended
            if int(entry.name) != os.getpid() and _identity(entry / "ns/net") in namespaces:
                os.kill(int(entry.name), signal.SIGKILL)
                killed.append(int(entry.name))
    return killed


def _identity(path: pathlib.Path) -> tuple[int, int]:
    status = path.stat()
    return status.st_dev, status.st_ino
