"""Keeps a node's sockets and locks out of the processes that its program forks.

Close-on-exec does not help with a worker that never calls exec. It would hold the node's ports and locks for as long as it
lives.
"""

import os
from typing import Protocol
from weakref import WeakSet


class _File(Protocol):
    def fileno(self) -> int:
        """The descriptor, or -1 once it is closed."""


_files: WeakSet[_File] = WeakSet()


def close_on_fork[FileT: _File](file: FileT) -> FileT:
    """Make every forked child give up its copy of ``file``. Return ``file``."""
    _files.add(file)
    return file


def _release_in_child() -> None:
    descriptors = {file.fileno() for file in _files} - {-1}
    _files.clear()
    if not descriptors:
        return
    # The numbers stay taken. Their objects still exist in the child, and would otherwise close a file that it opens later.
    placeholder = os.open(os.devnull, os.O_RDWR)
    for descriptor in descriptors:
        os.dup2(placeholder, descriptor, inheritable=False)
    os.close(placeholder)


os.register_at_fork(after_in_child=_release_in_child)
