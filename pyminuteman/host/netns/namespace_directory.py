"""Scans a directory of network namespaces. Blocks: call it in a thread.

An entry is a mounted namespace (``ip netns add``) or a file holding the path of one (dcos-net); dot files are skipped.
Symbolic links and world-writable directories are refused, because a privileged process programs whatever an entry names.
"""

import fcntl
import os
import re
import stat
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Final

from pyminuteman._system.capabilities import in_own_thread
from pyminuteman._util.strings import abbreviate
from pyminuteman.errors import MinutemanError
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.netns.namespaces import enter_open

DIRECTORY: Final = ""
"""The key for problems of the directory as a whole."""
NAMESPACES_MAX: Final = 256
"""Each namespace costs about five file descriptors and the memory of its table."""
_NS_GET_NSTYPE: Final = 0xB703  # linux/nsfs.h
_OWN: Final = "/proc/self/ns/net"
_THREADS: Final = "/proc/thread-self/ns/net"
_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:@+-]{0,127}")
_PATH_MAX: Final = 4096  # linux/limits.h
_LISTED_MAX: Final = 10_000
_WHY: Final = (
    "if a container's network namespace does not get the IPVS table, the container reaches VIPs through the host or not at all"
)
_OPEN: Final = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK


class _UnusableError(MinutemanError):
    """An entry or the directory is unusable."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A namespace that is in the directory.

    Attributes:
        identity: Its inode, which is unique while the namespace is held open.
        descriptor: An open descriptor that the caller must close; None if the namespace was already known.
    """

    identity: int
    descriptor: int | None = None

    @property
    def path(self) -> str:
        """A path that stays valid while the descriptor is open, even if the entry is removed."""
        return f"/proc/self/fd/{self.descriptor}"


@dataclass(slots=True)
class Look:
    """The result of a scan, by entry name."""

    entries: dict[str, Entry] = field(default_factory=dict)
    problems: dict[str, str] = field(default_factory=dict)
    """The reason why each entry is not served; general problems are under :data:`DIRECTORY`."""


def look(directory: Path, known: Mapping[str, int], most: int = NAMESPACES_MAX) -> Look:
    """Scan the directory for up to ``most`` namespaces; new ones are opened and entered once.

    ``known`` maps entry names to the inodes of namespaces already open: these have priority and are not reopened.
    """
    scan = Look()
    try:
        names, own = _list_entries(directory)
    except _UnusableError as error:
        scan.problems[DIRECTORY] = f"{directory}: {error}"
        return scan
    seen = {own.st_ino: "the host, which has the table anyway"}
    refused: list[str] = []
    surplus: list[str] = []
    for name in sorted(names, key=lambda name: (name not in known, name)):
        try:
            target = _target(directory / name, own.st_dev)
            if target is None:
                continue
            path, identity = target
            if identity in seen:
                raise _UnusableError(f"it is the network namespace of {seen[identity]}")
            if len(scan.entries) >= most:
                surplus.append(name)
                continue
            entry = Entry(identity) if known.get(name) == identity else _open_namespace(path, identity)
        except _UnusableError as error:
            scan.problems[_printable(name)] = str(error)
        except HostSetupError as error:
            refused.append(name)
            scan.problems[DIRECTORY] = f"{abbreviate(refused)}: {error.reason}; {error.hint}"
        else:
            scan.entries[name], seen[identity] = entry, name
    if surplus:
        scan.problems[DIRECTORY] = f"{directory}: at most {most} namespaces are served: {abbreviate(surplus)} left out"
    return scan


def check_namespaces(directory: Path) -> Iterable[Finding]:
    """Check which entries of the directory can be served."""
    scan = look(directory, {})
    for entry in scan.entries.values():
        if entry.descriptor is not None:
            os.close(entry.descriptor)
    what = f"{len(scan.entries)} network namespaces of {directory} can be served"
    yield Finding("namespaces.served", Severity.INFO if DIRECTORY in scan.problems else Severity.OK, what, _WHY)
    for name, text in sorted(scan.problems.items()):
        if name == DIRECTORY:
            yield Finding("namespaces.directory", Severity.ERROR, text, _WHY)
        else:
            yield Finding("namespaces.entry", Severity.WARNING, f"{directory / name}: {text}", _WHY)


def _list_entries(directory: Path) -> tuple[list[str], os.stat_result]:
    """The entry names, and the stat of the host's own namespace."""
    try:
        if directory.stat().st_mode & stat.S_IWOTH:
            raise _UnusableError(f"anybody may write to this directory, so nothing in it is trusted: chmod o-w {directory}")
        with os.scandir(directory) as listed:
            names = [entry.name for entry in islice(listed, _LISTED_MAX) if not entry.name.startswith(".")]
        return names, Path(_OWN).stat()
    except OSError as error:
        raise _UnusableError(f"cannot be read: {error.strerror}") from None


def _printable(name: str) -> str:
    return name if _NAME.fullmatch(name) else ascii(name)[:64]


def _target(path: Path, nsfs: int) -> tuple[str, int] | None:
    """Path and inode of the namespace that an entry stands for; None when the entry has gone."""
    if not _NAME.fullmatch(path.name):
        raise _UnusableError(
            "a name has at most 128 letters, digits and characters of _.:@+-, and begins with a letter, a digit or _"
        )
    try:
        status = path.lstat()
        if stat.S_ISLNK(status.st_mode):
            raise _UnusableError("it is a symbolic link, which is not followed: write the path into a file instead")
        if status.st_dev == nsfs:
            return str(path), status.st_ino
        if not stat.S_ISREG(status.st_mode):
            raise _UnusableError("it is neither a network namespace nor a file that holds the path of one")
        descriptor = os.open(path, _OPEN | os.O_NOFOLLOW)
        try:
            content = os.read(descriptor, _PATH_MAX + 1)
        finally:
            os.close(descriptor)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise _UnusableError(f"it cannot be read: {error.strerror}") from None
    return _resolve_path_file(content, nsfs)


def _resolve_path_file(content: bytes, nsfs: int) -> tuple[str, int]:
    text = content.decode("utf-8", "replace").strip()
    if not text:
        raise _UnusableError(
            "it is empty: either it is still being written, or it is a namespace whose mount this process cannot see"
        )
    if not text.startswith("/") or len(content) > _PATH_MAX or not text.isprintable() or "\ufffd" in text:
        raise _UnusableError("it must hold one absolute path and nothing else")
    try:
        status = os.stat(text)  # noqa: PTH116 - a magic link, which Path has no better word for
    except OSError as error:
        raise _UnusableError(f"{text}: {error.strerror}") from None
    if status.st_dev != nsfs:
        raise _UnusableError(f"{text} is not a network namespace")
    return text, status.st_ino


def _open_namespace(path: str, identity: int) -> Entry:
    """Open a namespace and enter it once; HostSetupError if that is not permitted."""
    try:
        descriptor = os.open(path, _OPEN)
    except OSError as error:
        raise _UnusableError(f"{path}: {error.strerror}") from None

    def enter() -> int:
        # Reopen from inside: a descriptor opened by path would pin the mount too.
        enter_open(descriptor, path)
        return os.open(_THREADS, _OPEN)

    try:
        if os.fstat(descriptor).st_ino != identity:
            raise _UnusableError(f"{path} is being replaced")
        if fcntl.ioctl(descriptor, _NS_GET_NSTYPE) != os.CLONE_NEWNET:
            raise _UnusableError(f"{path} is a namespace, but not a network namespace")
        return Entry(identity, in_own_thread(enter))
    except OSError as error:
        raise _UnusableError(f"{path} is not a network namespace: {error.strerror}") from None
    finally:
        os.close(descriptor)
