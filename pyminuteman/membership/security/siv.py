"""AES-256-SIV (RFC 5297), the cipher that needs no fresh nonce. It calls ``csrc/membership/pmm_siv.c``.

A snapshot of a machine holds its counters and its random state, so a restored machine repeats any kind of nonce. SIV derives
its initialisation vector from the whole message. A repeated nonce then shows only whether two messages are equal.
"""

from typing import Any, Final, Self

from pyminuteman.membership._native import ffi, lib
from pyminuteman.membership.errors import RemoteProtocolError
from pyminuteman.membership.security.cipher import TAG_BYTES, CipherError, cipher_failure

_BYTES: Final = ffi.typeof("uint8_t[]")


def _failure() -> CipherError:
    cause = ffi.new("char[]", lib.PMM_FAILURE_SIZE)
    lib.pmm_siv_failure(cause, len(cause))
    return cipher_failure(ffi.string(cause).decode(errors="replace"))


class SIV:
    """The cipher under one key. The associated data includes the nonce, and has 1 to 128 bytes.

    No call changes it, so threads, signal handlers and forked children may share one without a lock.
    """

    __slots__ = ("_cipher",)

    def __init__(self, cipher: Any) -> None:
        """Own a ``struct pmm_siv``, or raise the failure that a null pointer stands for."""
        if not cipher:
            raise _failure()
        self._cipher: Final = ffi.gc(cipher, lib.pmm_siv_free)

    @classmethod
    def derive(cls, secret: bytes, salt: bytes, info: bytes) -> Self:
        """The cipher under a subkey of 32 secret bytes, by HKDF-SHA256 (RFC 5869)."""
        return cls(lib.pmm_siv_derive(secret, salt, len(salt), info, len(info)))

    def encrypt(self, associated_data: bytes, plain: bytes) -> bytes:
        """Return the tag, followed by the encrypted text."""
        text = bytes(plain)  # a program may pass any buffer, which cffi would refuse
        out = ffi.new(_BYTES, TAG_BYTES + len(text))
        if lib.pmm_siv_seal(self._cipher, associated_data, len(associated_data), text, len(text), out):
            raise _failure()
        return bytes(ffi.buffer(out))

    def decrypt(self, associated_data: bytes, sealed: bytes) -> bytes:
        size = len(sealed) - TAG_BYTES
        if size < 0:
            raise RemoteProtocolError("a message that is shorter than its tag")
        out = ffi.new(_BYTES, size)
        result = lib.pmm_siv_open(self._cipher, associated_data, len(associated_data), sealed, size, out)
        if not result:
            return bytes(ffi.buffer(out))
        if result == lib.PMM_FORGED:
            raise RemoteProtocolError("a message that fails authentication")
        raise _failure()
