"""Atomic file writes: write a temporary file, fsync, rename. A crash or a full disk leaves the old file intact."""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path


def write_whole(
    path: Path,
    content: bytes,
    *,
    overwrite: bool = True,
    durable: bool = True,
    hand_over: Callable[[int, Path], None] | None = None,
) -> None:
    """Write a file atomically, with mode 0600. Unless it is ``durable``, a power cut may damage it.

    ``hand_over`` sets the new file's owner, given its descriptor. By default the old owner is kept, if permitted.

    Raises:
        FileExistsError: The file exists and ``overwrite`` is false.
        OSError: Writing failed; the old file is intact.
    """
    fresh = path.with_name(f".{path.name}.{os.urandom(4).hex()}.new")
    try:
        descriptor = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(descriptor, 0o600)  # whatever the umask
            (hand_over or _keep_owner)(descriptor, path)
            file.write(content)
            file.flush()
            if durable:
                os.fsync(descriptor)
        if overwrite:
            fresh.replace(path)
        else:
            os.link(fresh, path)  # unlike a rename, this fails when the name is taken
    finally:
        with contextlib.suppress(OSError):
            fresh.unlink()
    if not durable:
        return
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(directory)  # for the new name
    finally:
        os.close(directory)


def set_aside(path: Path) -> str:
    """Rename a file to ``NAME.damaged`` for inspection, replacing an earlier one. Return the outcome as a message fragment."""
    aside = path.with_name(f"{path.name}.damaged")
    try:
        path.replace(aside)
    except OSError as error:
        return f"it cannot be set aside ({error.strerror})"
    return f"set aside as {aside.name}"


def _keep_owner(descriptor: int, path: Path) -> None:
    with contextlib.suppress(FileNotFoundError, PermissionError):
        status = os.lstat(path)
        if (status.st_uid, status.st_gid) != (os.geteuid(), os.getegid()):
            os.fchown(descriptor, status.st_uid, status.st_gid)
