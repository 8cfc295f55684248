"""DNS names of VIPs, and the two hashes from which their addresses are derived.

Pure. The rules are those of Mesos frameworks and dcos-net, so that a migrating cluster keeps its names and addresses.
"""

import re
from hashlib import sha1
from typing import Final
from unicodedata import normalize

from pyminuteman.vips.model import InvalidVIPError, VIPKey, VIPName

_LABEL_MAX: Final = 63  # RFC 1035, 2.3.4
_DROPPED: Final = re.compile("[^A-Za-z0-9_-]+")
_MASK: Final = 0xFFFF_FFFF
_GOLDEN_RATIO: Final = 0x9E37_79B9
_BINARY_TAG: Final = 13
"""Erlang seeds the hash of a binary with this times the golden ratio."""
_RANGE_DEFAULT: Final = 1 << 27


def dns_label(text: str) -> str:
    """Reduce a text to a DNS label: lower-case letters, digits and inner hyphens. May be empty.

    ``_`` becomes a hyphen, other characters are dropped, and the result is cut to 63 bytes. So ``/a/b`` and ``ab`` are the
    same, as they are for the frameworks.
    """
    kept = _DROPPED.sub("", text)  # before lower(), which turns the Kelvin sign into an ASCII letter
    return kept.lstrip("-_").replace("_", "-").lower()[:_LABEL_MAX].rstrip("-")


def dns_name(name: VIPName) -> str:
    """The DNS name of a VIP without its zone.

    ``/foo`` of ``marathon`` is ``foo.marathon``, and ``/api.web`` is ``api.web.marathon``.

    Raises:
        InvalidVIPError: Nothing of the label or of the framework is left.
    """
    labels: list[str] = []
    for text in (name.label, name.framework):
        parts = [dns_label(part) for part in text.split(".") if part]
        if not parts or not all(parts):
            raise InvalidVIPError(f"{name} has no DNS name: each part of {text!r} needs a letter or a digit")
        labels += parts
    return ".".join(labels)


def read_name(label: str, framework: str) -> VIPName:
    """The name that a source means, in whichever Unicode form it spells it.

    A DNS label drops a composed ``é``, but keeps the ``e`` of a decomposed one. Keyboards give the composed form (NFC), so that
    one counts, unless nothing of it is left. Names from other nodes never come here: a stored claim may have the other form,
    and must keep its address.

    Raises:
        InvalidVIPError: The name is invalid, or has no DNS name.
    """
    name = VIPName(_one_form(label), _one_form(framework))
    dns_name(name)
    return name


def _one_form(text: str) -> str:
    parts = normalize("NFC", text).split(".")
    return ".".join(part if dns_label(part) else normalize("NFD", part) for part in parts)


def vip_name(key: VIPKey) -> str:
    """A named VIP's DNS name without the zone, or its raw name if that is invalid in DNS; empty for an address."""
    if isinstance(key.host, str):
        return ""
    try:
        return dns_name(key.host)
    except InvalidVIPError:
        return str(key.host)


def sha1_number(text: str) -> int:
    """The SHA-1 of a name as a number, from which dcos-net derives IPv6 addresses. Not used for security."""
    return int.from_bytes(sha1(text.encode(), usedforsecurity=False).digest(), "big")


def phash2(text: str, size: int = _RANGE_DEFAULT) -> int:
    """Erlang's ``phash2(<<"text">>, size)``, from which Minuteman and dcos-net derive IPv4 addresses.

    Bob Jenkins's hash of 1996 ("lookup2", Dr. Dobb's Journal, September 1997), seeded as Erlang does for binaries.
    """
    data = text.encode()
    a = b = _GOLDEN_RATIO
    c = _BINARY_TAG * _GOLDEN_RATIO & _MASK
    if not data:
        return c % size
    whole = len(data) - len(data) % 12
    for at in range(0, whole, 12):
        a = a + int.from_bytes(data[at : at + 4], "little") & _MASK
        b = b + int.from_bytes(data[at + 4 : at + 8], "little") & _MASK
        c = c + int.from_bytes(data[at + 8 : at + 12], "little") & _MASK
        a, b, c = _mix(a, b, c)
    tail = data[whole:]
    a = a + int.from_bytes(tail[:4], "little") & _MASK
    b = b + int.from_bytes(tail[4:8], "little") & _MASK
    c = c + len(data) + (int.from_bytes(tail[8:], "little") << 8) & _MASK  # the lowest byte holds the length
    return _mix(a, b, c)[2] % size


def _mix(a: int, b: int, c: int) -> tuple[int, int, int]:
    for first, second, third in ((13, 8, 13), (12, 16, 5), (3, 10, 15)):
        a = (a - b - c & _MASK) ^ c >> first
        b = (b - c - a & _MASK) ^ a << second & _MASK
        c = (c - a - b & _MASK) ^ b >> third
    return a, b, c
