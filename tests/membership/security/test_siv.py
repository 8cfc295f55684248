"""AES-SIV: C and Python follow the RFC and each other, and a ring that is restored from a snapshot gives nothing away."""

from __future__ import annotations

from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from pyminuteman.membership import Key, Keyring
from pyminuteman.membership.security.keyring import PlainRing
from pyminuteman.membership.security.siv import SIV
from tests.membership.security.recipes import siv_key

KEY, OTHER = Key(bytes(range(32))), Key(bytes(32))
in_both = pytest.mark.parametrize("native", [False, True], ids=["python", "native"])


def ring(*, native: bool = False, cluster: str = "test", **settings: Any) -> Keyring:
    made = Keyring([KEY], cluster=cluster, **settings)
    if native:
        made.native()
    return made


def restored(*, native: bool = False) -> Keyring:
    """A snapshot holds the random state too, so each of these has the same boot id and counter."""
    return ring(native=native, entropy=lambda size: b"r" * size)


def equal_bytes(one: bytes, other: bytes) -> int:
    return sum(ours == theirs for ours, theirs in zip(one, other, strict=True))


def test_the_cipher_gives_the_example_of_rfc_5297() -> None:
    """Appendix A.1. Its associated data is split here, as our header and cluster's name are."""
    cipher = SIV(bytes(range(0xFF, 0xEF, -1)) + bytes(range(0xF0, 0x100)))
    associated, plain = bytes(range(0x10, 0x28)), bytes.fromhex("112233445566778899aabbccddee")
    sealed = bytes.fromhex("85632d07c6e8f37f950acd320a2ecc93 40c02b9690c4dc04daef7f6afe5c")
    assert cipher.encrypt(associated[:10], plain, associated[10:]) == sealed
    assert cipher.decrypt(associated, sealed, None) == plain


@in_both
@pytest.mark.parametrize("cluster", ["t", "c" * 64])
@pytest.mark.parametrize("size", [0, 1, 15, 16, 17, 1159, 9175])
def test_a_datagram_is_sealed_as_the_document_says(native: bool, cluster: str, size: int) -> None:
    plain, name = (bytes(range(256)) * 36)[:size], cluster.encode()
    header = b"\xa5" + KEY.id + b"twelve bytes" + (1).to_bytes(8)
    cipher = AESSIV(siv_key(KEY, b"", b"pyminuteman siv datagram\0" + name))
    expected = header + (cipher.encrypt(plain, [header + name]) if plain else cipher.encrypt(header + name, None)[:16])
    assert ring(native=native, cluster=cluster, boot=b"twelve bytes").seal(plain) == expected
    opened = ring(native=native, cluster=cluster).open(expected)
    assert opened is not None
    assert opened.plain == plain


@in_both
def test_an_empty_payload_is_authenticated_too(native: bool) -> None:
    ours, empty = ring(native=native), ring().seal(b"")
    for forged in (empty[:25] + bytes(16), empty[:24] + b"\2" + empty[25:], ring().seal(b"\0")[:41], empty + b"\0"):
        assert ours.open(forged) is None
    assert ours.counters["forged"] == 4
    assert ours.open(empty)


@in_both
def test_one_nonce_before_two_payloads_shows_nothing_of_them(native: bool) -> None:
    lost, anew = (restored(native=native).seal(bytes(100) + end) for end in (b"lost", b"anew"))
    assert lost[:25] == anew[:25]
    assert equal_bytes(lost[25:], anew[25:]) < 5


def test_one_nonce_before_two_hellos_shows_nothing_of_them() -> None:
    lost, anew = (restored().seal_hello(bytes(15) + end)[1] for end in (b"1", b"2"))
    assert lost[:25] == anew[:25]
    assert equal_bytes(lost[25:], anew[25:]) < 3


@in_both
def test_a_removed_key_leaves_no_cipher_behind(native: bool) -> None:
    ours = ring(native=native)
    assert ring().open(ours.seal(b"under the first key"))
    ours.replace([OTHER])
    assert Keyring([OTHER], cluster="test").open(ours.seal(b"under the second key"))


@in_both
def test_both_ciphers_share_one_counter_and_one_window(native: bool) -> None:
    ours, theirs, twin = ring(native=native), restored(native=native), restored()
    for counter, form in enumerate((0xA5, 0xA1, 0xA5), 1):
        theirs.use_gcm(is_used=form == 0xA1)
        twin.use_gcm(is_used=form != 0xA1)
        sealed = theirs.seal(b"plain")
        opened = ours.open(sealed)
        assert opened is not None
        assert (sealed[0], opened.counter) == (form, counter)
        assert ours.open(twin.seal(b"plain")) is None


@in_both
def test_what_is_sealed_once_has_a_nonce_that_follows_its_payload(native: bool) -> None:
    lost, anew, again = (restored().seal_once(bytes(100) + end) for end in (b"lost", b"anew", b"lost"))
    assert lost[0] == 0xA1
    assert lost == again
    assert equal_bytes(lost[5:13] + lost[19:], anew[5:13] + anew[19:]) < 5
    ours, theirs = ring(native=native), ring()
    for _ in range(2):
        opened = ours.open(theirs.seal_once(b"the same"))
        assert opened is not None
        assert opened.plain == b"the same"


def test_without_a_key_there_is_one_form() -> None:
    assert PlainRing(cluster="test").open(PlainRing(cluster="test").seal_once(b"plain"))
