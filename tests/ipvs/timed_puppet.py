"""A puppet for tests of timeouts, which must not fire merely because the puppet's thread had to wait for a processor."""

import socket
import struct
from types import SimpleNamespace
from typing import Any

from tests.support.puppet import PuppetKernel
from tests.support.waiting import PATIENCE_SECONDS

_TIMEVAL = struct.Struct("ll")


class TimedPuppet(PuppetKernel):
    """Only the first socket gets the timeout that the test asks for. Those that replace it are patient."""

    _first: socket.socket

    def _open(self, _ffi: Any, lib: Any, out: Any, milliseconds: int) -> int:
        def attach(out: Any, descriptor: int, *rest: int) -> Any:
            self._first = socket.fromfd(descriptor, socket.AF_UNIX, socket.SOCK_SEQPACKET)
            return lib.pmm_attach(out, descriptor, *rest)

        if self.opened:
            return super()._open(_ffi, lib, out, int(PATIENCE_SECONDS * 1000))
        return super()._open(_ffi, SimpleNamespace(pmm_attach=attach), out, milliseconds)

    def timeout_seconds(self) -> float:
        """How long the C module's first socket waits for a datagram."""
        seconds, microseconds = _TIMEVAL.unpack(self._first.getsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _TIMEVAL.size))
        return float(seconds + microseconds / 1e6)

    def shorten_timeout(self, seconds: int) -> None:
        """A receive that is already waiting keeps its old timeout."""
        self._first.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _TIMEVAL.pack(seconds, 0))

    def close(self) -> None:
        self._first.close()
        super().close()
