"""AES-SIV: the C code follows the RFC, and a ring that is restored from a snapshot gives nothing away."""

import sys
from itertools import product
from random import Random
from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from pyminuteman.membership import Key, Keyring
from pyminuteman.membership._native import lib
from pyminuteman.membership.errors import RemoteProtocolError
from pyminuteman.membership.security.cipher import CipherError
from pyminuteman.membership.security.siv import SIV
from tests.membership.security.recipes import siv_key, siv_seal
from tests.support.interruptions import in_forked_child, working_threads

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


def test_the_native_cipher_gives_the_example_of_rfc_5297() -> None:
    """Appendix A.1."""
    key = bytes(range(0xFF, 0xEF, -1)) + bytes(range(0xF0, 0x100))
    associated, plain = bytes(range(0x10, 0x28)), bytes.fromhex("112233445566778899aabbccddee")
    sealed = bytes.fromhex("85632d07c6e8f37f950acd320a2ecc93 40c02b9690c4dc04daef7f6afe5c")
    cipher = SIV(lib.pmm_siv_new(key, len(key)))
    assert cipher.encrypt(associated, plain) == siv_seal(key, plain, associated) == sealed
    assert cipher.decrypt(associated, sealed) == plain


def test_the_recipe_gives_the_second_example_of_rfc_5297() -> None:
    """Appendix A.2 has three strings of associated data, and the product takes one. So it vouches for the recipe alone."""
    key = bytes(range(0x7F, 0x6F, -1)) + bytes(range(0x40, 0x50))
    associated = (
        "00112233445566778899aabbccddeeff deaddadadeaddadaffeeddccbbaa9988 7766554433221100",
        "102030405060708090a0",
        "09f911029d74e35bd84156c5635688c0",
    )
    sealed = siv_seal(key, b"this is some plaintext to encrypt using SIV-AES", *map(bytes.fromhex, associated))
    assert sealed == bytes.fromhex(
        "7bdb6e3b432667eb06f4d14bff2fbd0f cb900f2fddbe404326601965c889bf17"
        "dba77ceb094fa663b7a3f748ba8af829 ea64ad544a272e9c485b62a3fd5c0d"
    )


@pytest.mark.parametrize(("salt", "info"), [(b"", b""), (b"s" * 32, b"i" * 128)], ids=["least", "most"])
def test_the_native_cipher_agrees_with_another_implementation(salt: bytes, info: bytes) -> None:
    cipher, subkey = KEY.derive_siv(salt, info), HKDF(SHA256(), 64, salt or None, info).derive(bytes(range(32)))
    random = Random(1).randbytes  # noqa: S311 - reproducible
    for size, associated_size in product((*range(1, 50), 65_537), (1, 15, 16, 17, 128)):
        plain, associated = random(size), random(associated_size)
        sealed = siv_seal(subkey, plain, associated)
        assert cipher.encrypt(associated, plain) == sealed
        assert cipher.decrypt(associated, sealed) == plain


def test_the_native_cipher_refuses_what_is_cut_short_or_does_not_fit() -> None:
    cipher = KEY.derive_siv(b"", b"test")
    sealed = cipher.encrypt(b"header", b"plain")
    for end in range(len(sealed)):
        with pytest.raises(RemoteProtocolError):
            cipher.decrypt(b"header", sealed[:end])
    for associated, text in product((b"", bytes(129)), (b"", b"plain")):
        with pytest.raises(CipherError):
            cipher.encrypt(associated, text)
        with pytest.raises(CipherError):
            cipher.decrypt(associated, bytes(16) + text)
    with pytest.raises(CipherError):
        KEY.derive_siv(b"", bytes(129))
    assert cipher.decrypt(b"header", sealed) == b"plain"


@pytest.mark.concurrent
def test_threads_and_forked_children_share_one_native_cipher() -> None:
    cipher, plain = KEY.derive_siv(b"", b"test"), bytes(20_000)
    sealed = siv_seal(siv_key(KEY, b"", b"test"), plain, b"header")

    def use() -> None:
        for _ in range(20):
            assert cipher.encrypt(b"header", plain) == sealed
            assert cipher.decrypt(b"header", sealed) == plain

    with working_threads(use, use):
        for _ in range(3):
            use()
            in_forked_child(use)


def test_a_key_without_the_c_module_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyminuteman.membership.security.siv", None)
    with pytest.raises(CipherError, match=r"the C module cannot be loaded .* install libssl3"):
        ring().seal(b"plain")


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
