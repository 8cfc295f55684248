"""Makes the directory of the API's socket."""

import os
from contextlib import suppress
from pathlib import Path


def make_directories(socket: Path | None, owner: tuple[int, int] | None = None) -> None:
    """Make the missing directories above a socket, and give the innermost to this user and group.

    Everybody may enter them, whatever the umask: the socket's own mode and group say who may connect.
    """
    if socket is None:
        return
    missing = [directory for directory in socket.parents if not os.path.lexists(directory)]
    with suppress(OSError):  # the API then reports what it lacks
        for directory in reversed(missing):
            directory.mkdir()
            directory.chmod(0o755)
        if missing and owner is not None:
            os.chown(missing[0], *owner, follow_symlinks=False)
