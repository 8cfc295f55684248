"""MessagePack: encoding with a small buffer, and checks of decoded values, which raise ValueError."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgpack

U8, U16, U32, U64 = 0xFF, 0xFFFF, 0xFFFF_FFFF, 0xFFFF_FFFF_FFFF_FFFF
"""The largest unsigned integers of these widths."""

_BUFFER_BYTES: Final = 4096
"""Fits nearly every message, and grows if needed. The default of 256 KiB, dozens of times a second, fragments the heap."""

packb: Final[Callable[[object], bytes]] = partial(msgpack.packb, buf_size=_BUFFER_BYTES)


def read_integer(value: object, minimum: int, maximum: int) -> int:
    """An integer within the bounds."""
    if type(value) is not int or not minimum <= value <= maximum:  # type(), to exclude bool
        raise ValueError(f"{value!r:.40} is not a number from {minimum} to {maximum}")
    return value


def read_list(value: object, minimum: int, maximum: int) -> list[Any]:
    """A list whose length is within the bounds."""
    if type(value) is not list or not minimum <= len(value) <= maximum:
        raise ValueError(f"not a list of {minimum} to {maximum}")
    return value


def read_bytes(value: object, minimum: int, maximum: int, unit: int = 1) -> bytes:
    """Bytes that hold ``minimum`` to ``maximum`` whole records of ``unit`` bytes."""
    if type(value) is not bytes or len(value) % unit or not unit * minimum <= len(value) <= unit * maximum:
        raise ValueError(f"not {minimum} to {maximum} times {unit} bytes")
    return value
