"""A directory that the test may not enter, also if it runs as root."""

import os
from contextlib import contextmanager


@contextmanager
def closed(directory):
    ours = os.geteuid()
    directory.chmod(0)
    os.seteuid(ours or 65534)
    try:
        yield
    finally:
        os.seteuid(ours)
        directory.chmod(0o700)
