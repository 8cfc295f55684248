"""What the users of the cipher need to know of it: its interface, the size of its tag, and its failures. Pure."""

from typing import Final, Protocol

from pyminuteman.membership.errors import MembershipError

TAG_BYTES: Final = 16
"""Size of the synthetic initialisation vector, which is also the tag."""


class CipherError(MembershipError):
    """This process could not seal or open a message, which is lost. Unlike a forgery, that is no fault of the message."""


class Cipher(Protocol):
    """A cipher under one key. Both methods raise :class:`CipherError` if libcrypto fails."""

    def encrypt(self, associated_data: bytes, plain: bytes) -> bytes:
        """Encrypt and authenticate."""

    def decrypt(self, associated_data: bytes, sealed: bytes) -> bytes:
        """Verify and decrypt, or raise RemoteProtocolError."""


def cipher_failure(cause: str) -> CipherError:
    """The error for a failure of libcrypto."""
    return CipherError(
        f"libcrypto cannot seal or open datagrams ({cause}). It must be OpenSSL 3.0 or later, and its configuration "
        "(openssl.cnf, or OPENSSL_CONF) must load a provider with AES-256-SIV and HMAC-SHA256. The provider for "
        "FIPS lacks AES-256-SIV; `openssl list -providers` shows those that are loaded"
    )


def missing_module(error: ImportError) -> CipherError:
    """The error for a C module that cannot be loaded."""
    return CipherError(f"the C module cannot be loaded ({error}): install libssl3, or in a checkout run make install")
