"""Checks the ownership and permissions of the daemon's files and sockets.

The daemon runs as the state directory's owner. Every file in it must belong to that user, even one written by root, or the
daemon cannot start.
"""

import contextlib
import os
import pwd
import socket
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from pyminuteman._system.paths import is_missing
from pyminuteman._util.strings import abbreviate
from pyminuteman.host.findings import Finding, Severity

_USER: Final = "minuteman"
"""The daemon's user, as the package and sysusers.d/minuteman.conf make it."""
_WHY_STATE: Final = (
    "the daemon keeps its node id, the known members, the store and a record of its changes to the host there. Without it, "
    "the node gets a new id at each start, and --undo does nothing"
)
_WHY_OWNER: Final = "the daemon runs as the directory's owner, and does not start if it cannot read or write its own files"
_WHY_KEY: Final = "anybody who can read the key can act as any member: join, claim VIPs and drain"
_WHY_API: Final = "the status, drains and metrics are served on this socket, so anybody who can write to it can drain nodes"


def check_state_directory(path: Path) -> Iterable[Finding]:
    """Check that the directory exists, and that only we can write to it."""
    identity = "files.state_directory"
    try:
        status = path.stat()
    except OSError as error:
        fix = f"install -d -m 0700 {path} (for the daemon's user: -o USER)"
        what = f"the state directory {path} cannot be used: {error.strerror}"
        yield Finding(identity, Severity.ERROR, what, _WHY_STATE, fix, fixable=isinstance(error, FileNotFoundError))
        return
    if not stat.S_ISDIR(status.st_mode):
        yield Finding(identity, Severity.ERROR, f"{path} is not a directory", _WHY_STATE, "name a directory")
    elif not os.access(path, os.W_OK | os.X_OK):
        what = f"the state directory {path} may not be written by this user"
        yield Finding(identity, Severity.ERROR, what, _WHY_STATE, f"chown to the daemon's user: {path}")
    elif status.st_mode & 0o022:
        what = f"others may write to the state directory {path} (mode {stat.S_IMODE(status.st_mode):04o})"
        yield Finding(identity, Severity.ERROR, what, _WHY_STATE, f"chmod go-w {path}", fixable=True)
    elif others := [name for _, _, name in _foreign_files(path)]:
        owner = name_of(status.st_uid)
        what = f"files in the state directory {path} do not belong to its owner {owner}: {abbreviate(others)}"
        yield Finding(identity, Severity.ERROR, what, _WHY_OWNER, f"chown -R {owner}: {path}", fixable=True)
    else:
        yield Finding(identity, Severity.OK, f"the state directory {path} can be used", _WHY_STATE)


def check_key_file(path: Path) -> Finding:
    """Check that the key file exists, and that only we can read it."""
    identity = "files.key"
    try:
        status = path.lstat()
    except OSError as error:
        fix = f"minuteman keys generate --output {path}, on one node; copy it to the others"
        return Finding(identity, Severity.ERROR, f"the key file {path} cannot be used: {error.strerror}", _WHY_KEY, fix)
    mode = stat.S_IMODE(status.st_mode)
    if not stat.S_ISREG(status.st_mode):
        what = f"the key file {path} is not a regular file; anybody who can change the target of a link can change the key"
        return Finding(identity, Severity.ERROR, what, _WHY_KEY, "name the file itself")
    if mode & 0o077:
        what = f"others may read or change the key file {path} (mode {mode:04o})"
        return Finding(
            identity,
            Severity.ERROR,
            what,
            _WHY_KEY,
            f"chmod 600 {path}; and make a new key if others may have read it",
            fixable=True,
        )
    if not os.access(path, os.R_OK):
        return Finding(
            identity,
            Severity.ERROR,
            f"the key file {path} may not be read by this user",
            _WHY_KEY,
            f"chown to the daemon's user: {path}",
        )
    return Finding(identity, Severity.OK, f"the key file {path} is private (mode {mode:04o})", _WHY_KEY)


def check_api_socket(path: Path, timeout_seconds: float = 1.0) -> Finding:
    """Check that the daemon answers at its API socket, and that the socket is not world-writable."""
    identity = "files.api_socket"
    try:
        status = path.stat()
    except FileNotFoundError:
        return Finding(identity, Severity.INFO, f"there is no API socket {path}: the daemon does not run", _WHY_API)
    except OSError as error:
        return Finding(identity, Severity.WARNING, f"the API socket {path} cannot be checked: {error.strerror}", _WHY_API)
    if not stat.S_ISSOCK(status.st_mode):
        return Finding(
            identity, Severity.ERROR, f"{path} is not a socket", _WHY_API, "move it away, or choose another path for the socket"
        )
    if status.st_mode & stat.S_IWOTH:
        what = f"everybody may write to the API socket {path} (mode {stat.S_IMODE(status.st_mode):04o})"
        return Finding(identity, Severity.ERROR, what, _WHY_API, f"chmod o-rwx {path}", fixable=True)
    return _ask_api(path, timeout_seconds)


def daemon_runs(socket_path: Path) -> bool:
    """Whether a daemon listens at its API socket; True when in doubt."""
    try:
        if is_missing(socket_path) or not stat.S_ISSOCK(socket_path.stat().st_mode):
            return False
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
            client.settimeout(1.0)
            client.connect(str(socket_path))
    except ConnectionRefusedError:
        return False
    except OSError:
        return True
    return True


def _ask_api(path: Path, timeout_seconds: float) -> Finding:
    identity = "files.api_socket"
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
            client.settimeout(timeout_seconds)
            client.connect(str(path))
    except PermissionError:
        fix = "join the group that [api] group names"
        return Finding(identity, Severity.INFO, f"this user may not use the API socket {path}", _WHY_API, fix)
    except OSError as error:
        what = f"no daemon answers at the API socket {path}: {error.strerror or 'no answer'}"
        return Finding(
            identity, Severity.WARNING, what, _WHY_API, "start the daemon; it replaces a socket that was left behind"
        )
    return Finding(identity, Severity.OK, f"the daemon answers at {path}", _WHY_API)


def name_of(uid: int) -> str:
    """A user's name, or the uid if it has none."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def make_state_directory(path: Path, mode: int) -> None:
    """Make a state directory, for the daemon's user if this machine has one.

    Raises:
        OSError: It cannot be made.
    """
    path.mkdir(mode=mode, parents=True)
    with contextlib.suppress(KeyError, PermissionError):
        user = pwd.getpwnam(_USER)
        os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=False)


def keep_owner(descriptor: int, path: Path) -> None:
    """Chown an open file to the owner of the ``path`` it replaces, or of the directory if ``path`` is root's or missing."""
    with contextlib.suppress(FileNotFoundError):
        existing = path.lstat()
        if existing.st_uid != 0:
            _chown_like(descriptor, existing)
            return
    _chown_like(descriptor, path.parent.stat())


def give_back(directory: Path) -> None:
    """Chown the files below a state directory to its owner.

    Raises:
        OSError: A file could not be changed.
    """
    owner = directory.stat()
    for dir_fd, name, _ in _foreign_files(directory):
        descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=dir_fd)
        try:
            status = os.fstat(descriptor)
            # Skip hard links: the owner could use one to take over another user's file.
            if stat.S_ISDIR(status.st_mode) or (stat.S_ISREG(status.st_mode) and status.st_nlink == 1):
                _chown_like(descriptor, owner)
        finally:
            os.close(descriptor)


def _foreign_files(directory: Path) -> Iterator[tuple[int, str, str]]:
    """Yield (dir_fd, name, relative path) of entries that the directory's owner does not own; none if that is root."""
    owner = directory.stat().st_uid
    for place, folders, files, dir_fd in os.fwalk(directory) if owner else ():
        for name in sorted([*folders, *files]):
            try:
                status = os.stat(name, dir_fd=dir_fd, follow_symlinks=False)
            except FileNotFoundError:  # removed meanwhile
                continue
            if status.st_uid != owner and (stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)):
                yield dir_fd, name, os.path.relpath(os.path.join(place, name), directory)  # noqa: PTH118 - as os.fwalk has it


def _chown_like(descriptor: int, like: os.stat_result) -> None:
    # Only root may chown; a file created by any other user is theirs already.
    status = os.fstat(descriptor)
    if (status.st_uid, status.st_gid) != (like.st_uid, like.st_gid):
        with contextlib.suppress(PermissionError):
            os.fchown(descriptor, like.st_uid, like.st_gid)
