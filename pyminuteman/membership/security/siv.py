"""AES-256-SIV (RFC 5297), the cipher that needs no fresh nonce. Pure.

A snapshot of a machine holds its counters and its random state, so a restored machine repeats any kind of nonce. SIV derives
its initialisation vector from the whole message. A repeated nonce then shows only whether two messages are equal.
"""

from __future__ import annotations

import hmac
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

SIV_KEY_BYTES: Final = 64
"""One half authenticates, and the other encrypts."""
TAG_BYTES: Final = 16
"""Size of the synthetic initialisation vector, which is also the tag. AES-GCM's tag has the same size."""


class SIV:
    """The cipher under one key. The nonce and the associated data together are the one string of associated data."""

    __slots__ = ("_cipher",)

    def __init__(self, secret: bytes) -> None:
        self._cipher: Final = AESSIV(secret)

    def encrypt(self, nonce: bytes, data: bytes, associated_data: bytes | None) -> bytes:
        """Return the tag, followed by the encrypted data."""
        signed = nonce + (associated_data or b"")
        if data:
            return self._cipher.encrypt(data, [signed])
        # OpenSSL 3.0 seals no empty text. This tag is over one string and all others are over two, so they cannot be confused.
        return self._cipher.encrypt(signed, None)[:TAG_BYTES]

    def decrypt(self, nonce: bytes, data: bytes, associated_data: bytes | None) -> bytes:
        """Verify and decrypt, or raise ``cryptography.exceptions.InvalidTag``."""
        if len(data) > TAG_BYTES:
            return self._cipher.decrypt(data, [nonce + (associated_data or b"")])
        if not hmac.compare_digest(data, self.encrypt(nonce, b"", associated_data)):
            raise InvalidTag
        return b""
