"""Gives a socket a program of classic BPF (Documentation/networking/filter.rst)."""

import ctypes
import socket
import struct
from collections.abc import Sequence
from typing import Final

type Program = Sequence[tuple[int, int, int, int]]

_ATTACH_FILTER: Final = 26


def attach_filter(sock: socket.socket, program: Program) -> None:
    """The kernel copies the program, so it need not outlive the call. Raises OSError."""
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in program))
    sock.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, struct.pack("HP", len(program), ctypes.addressof(code)))
