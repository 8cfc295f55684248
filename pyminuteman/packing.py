"""MessagePack encoding with a small buffer."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import msgpack

_BUFFER_BYTES: Final = 4096
"""Fits nearly every message, and grows if needed. The default of 256 KiB, dozens of times a second, fragments the heap."""

packb: Final[Callable[[object], bytes]] = partial(msgpack.packb, buf_size=_BUFFER_BYTES)
