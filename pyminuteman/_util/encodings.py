"""Decodes bytes of files, tokens and standard input to text, by their byte order mark. Pure."""

from __future__ import annotations

import codecs
from typing import Final

_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark it begins with
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),  # as PowerShell writes it
    (codecs.BOM_UTF16_BE, "utf-16"),
)


def encoding_of(raw: bytes) -> str:
    """The encoding that the byte order mark names; UTF-8 without a mark."""
    return next((name for mark, name in _MARKS if raw.startswith(mark)), "utf-8")


def decode(raw: bytes) -> str:
    """Decode, and strip the byte order mark.

    Raises:
        UnicodeDecodeError: The bytes do not match their mark or, without one, are not UTF-8.
    """
    return raw.decode(encoding_of(raw))
