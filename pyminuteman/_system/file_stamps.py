"""Tells whether files have changed, without reading them."""

from pathlib import Path


def stamp_of(path: Path | None) -> tuple[int, ...]:
    """A value that changes when the file is written or replaced, or when a link to it is moved. Empty if there is no file."""
    if path is None:
        return ()
    try:
        found = path.stat()
    except OSError:
        return ()
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns
