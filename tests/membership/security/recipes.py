"""The recipes of docs/internals/wire.md, written once more with the standard library's HMAC."""

from __future__ import annotations

import hmac
from base64 import b64decode

from pyminuteman.membership import Key


def siv_key(key: Key, salt: bytes, info: bytes) -> bytes:
    """Two blocks of HKDF-SHA256 (RFC 5869)."""
    extracted = hmac.digest(salt or bytes(32), b64decode(key.text), "sha256")
    first = hmac.digest(extracted, info + b"\1", "sha256")
    return first + hmac.digest(extracted, first + info + b"\2", "sha256")
