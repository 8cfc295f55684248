"""The recipes of docs/internals/wire.md, written once more. They share no code with the product's cipher."""

import hmac
from base64 import b64decode

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.cmac import CMAC

from pyminuteman.membership import Key


def siv_key(key: Key, salt: bytes, info: bytes) -> bytes:
    """Two blocks of HKDF-SHA256 (RFC 5869)."""
    extracted = hmac.digest(salt or bytes(32), b64decode(key.text), "sha256")
    first = hmac.digest(extracted, info + b"\1", "sha256")
    return first + hmac.digest(extracted, first + info + b"\2", "sha256")


def siv_seal(key: bytes, plain: bytes, *associated: bytes) -> bytes:
    """Sections 2.4 and 2.6 of RFC 5297. The AESSIV of ``cryptography`` would be OpenSSL's again, as the product's is."""
    half = len(key) // 2

    def cmac(data: bytes) -> int:
        mac = CMAC(algorithms.AES(key[:half]))
        mac.update(data)
        return int.from_bytes(mac.finalize())

    def doubled(block: int) -> int:
        return (block << 1) ^ ((1 << 128 | 0x87) if block >> 127 else 0)

    digest = cmac(bytes(16))
    for string in associated:
        digest = doubled(digest) ^ cmac(string)
    if len(plain) >= 16:
        tag = cmac(plain[:-16] + (int.from_bytes(plain[-16:]) ^ digest).to_bytes(16))
    else:
        tag = cmac((doubled(digest) ^ int.from_bytes((plain + b"\x80").ljust(16, b"\0"))).to_bytes(16))
    counter = tag & ~(1 << 63 | 1 << 31)
    return tag.to_bytes(16) + Cipher(algorithms.AES(key[half:]), modes.CTR(counter.to_bytes(16))).encryptor().update(plain)
