"""Tells a missing file from one that this user may not see. ``Path.exists`` gives False for both."""

from pathlib import Path


def is_missing(path: Path) -> bool:
    """Whether nothing is there for certain. Otherwise, using the path reports what is wrong."""
    try:
        path.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False
