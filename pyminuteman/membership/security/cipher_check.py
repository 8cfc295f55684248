"""A check at the start that libcrypto can seal and open a datagram. A node that cannot do so would never be heard."""

from __future__ import annotations

from typing import Final

from pyminuteman.membership.errors import MembershipError
from pyminuteman.membership.security.keyring import Key, Keyring, Ring
from pyminuteman.membership.security.sealing import CIPHER_ERRORS, cipher_failure

_TEXT: Final = b"a test of the cipher"


def check_cipher(ring: Ring, *, native: bool) -> None:
    """Seal and open a datagram with each cipher, if ``ring`` has keys. A key of its own keeps the ring's counters unchanged.

    The C module (``native``) and the package ``cryptography`` may each have their own libcrypto, so each needs a check.

    Raises:
        MembershipError: libcrypto failed; the text says why, and what to do.
    """
    if not ring.key_ids:
        return
    try:
        key = Key.generate()
        sender, receiver = (Keyring([key], cluster="check", senders_max=1) for _ in range(2))
        if native:
            sender.native()
            receiver.native()
        with_siv = receiver.open(sender.seal(_TEXT))
        sender.use_gcm(is_used=True)  # for 0.10.0
        with_gcm = receiver.open(sender.seal(_TEXT))
    except (*CIPHER_ERRORS, ValueError) as error:  # hmac, which makes the key's id, raises ValueError
        raise MembershipError(cipher_failure(str(error))) from error
    if any(opened is None or opened.plain != _TEXT for opened in (with_siv, with_gcm)):
        raise MembershipError(cipher_failure("it cannot open what it has sealed"))
