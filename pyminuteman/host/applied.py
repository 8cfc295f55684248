"""Remembers the IPVS services that ``minuteman vips apply`` has written, because the kernel does not say whose a service is.

1. The record is a directory in ``/run`` for each boot and network namespace, so it ends with the table that it describes.
2. Each service is an empty file there. Several commands can thus run at once, and need no lock.
3. The record begins with a list of the services that were there before, and whose owners it does not know.
"""

import socket
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from struct import error as StructError  # noqa: N812 - it is a class
from typing import Final

from pyminuteman._system.whole_file import write_whole
from pyminuteman.host.boot import boot_id_if_known
from pyminuteman.host.journal import namespace_id
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.ipvs import ServiceKey

_ROOT: Final = Path("/run/minuteman-applied")
_OLDER: Final = "older"
_SO_NETNS_COOKIE: Final = 71
"""Of include/uapi/asm-generic/socket.h, since Linux 5.14."""


class AppliedServices:
    """The record of one namespace. What cannot be written lasts as long as this object. Calls block.

    Attributes:
        problem: Why the record could not be written; otherwise empty.

    Raises:
        HostSetupError: There is no such namespace.
    """

    def __init__(self, netns: str | None) -> None:
        self._directory = _ROOT / f"{boot_id_if_known()}-{in_namespace(netns, _namespace_name)}"
        self._added: set[ServiceKey] = set()
        self.problem = ""

    def read(self) -> frozenset[ServiceKey]:
        """The services of all runs."""
        with suppress(OSError):
            return _keys(path.name for path in self._directory.iterdir()) | self._added
        return frozenset(self._added)

    def older(self) -> frozenset[ServiceKey] | None:
        """The services that were there when the record began; None if it has not begun."""
        with suppress(OSError):
            return _keys((self._directory / _OLDER).read_text(encoding="ascii", errors="replace").split())
        return None

    def note_older(self, keys: Iterable[ServiceKey]) -> None:
        with self._writing():
            write_whole(self._directory / _OLDER, "\n".join(key.packed.hex() for key in keys).encode(), durable=False)

    def add(self, keys: Iterable[ServiceKey]) -> None:
        new = frozenset(keys)
        self._added |= new
        with self._writing():
            for key in new:
                (self._directory / key.packed.hex()).touch(mode=0o600)

    def strike(self, keys: Iterable[ServiceKey]) -> None:
        gone = frozenset(keys)
        self._added -= gone
        with self._writing():
            for key in gone:
                (self._directory / key.packed.hex()).unlink(missing_ok=True)

    @contextmanager
    def _writing(self) -> Iterator[None]:
        with suppress(OSError):  # the write then fails too
            self._directory.parent.mkdir(mode=0o700, exist_ok=True)
            self._directory.mkdir(mode=0o700, exist_ok=True)
        try:
            yield
        except OSError as error:
            self.problem = f"{self._directory.parent} cannot be written ({error.strerror})"


def _namespace_name() -> str:
    """The kernel gives a namespace's inode to a later one, but never its cookie."""
    with suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
        return probe.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8).hex()
    return namespace_id(None)


def _keys(names: Iterable[str]) -> frozenset[ServiceKey]:
    keys = set()
    for name in names:
        with suppress(ValueError, StructError):  # the list of older services is among the files
            keys.add(ServiceKey.from_packed(bytes.fromhex(name)))
    return frozenset(keys)
