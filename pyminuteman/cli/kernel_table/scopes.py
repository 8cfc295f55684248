"""Parsing of ``--scope`` and of a file's ``scope``. Pure."""

import re
from collections.abc import Sequence
from functools import reduce
from operator import or_

from pyminuteman.ipvs import Scope

_MARKS = re.compile(r"(0x[0-9a-fA-F]{1,8}|[0-9]{1,10})(?:-(0x[0-9a-fA-F]{1,8}|[0-9]{1,10}))?", re.ASCII)


def parse_scope(words: Sequence[str]) -> Scope:
    """The union of scopes such as ``198.18.0.0/15``, ``fwmark:7``, ``fwmark:1-9``, ``everything``.

    Raises:
        ValueError: One is invalid, or there are none.
    """
    scopes = [_parse(word) for word in words]
    if not scopes:
        raise ValueError("name at least one network, fwmark:N or everything")
    return next((scope for scope in scopes if scope.is_everything), None) or reduce(or_, scopes)


def _parse(word: str) -> Scope:
    if word == "everything":
        return Scope.everything()
    kind, colon, rest = word.partition(":")
    if kind == "fwmark" and colon:
        match = _MARKS.fullmatch(rest)
        first = int(match[1], 0 if match[1].startswith("0x") else 10) if match else 0
        last = int(match[2], 0 if match[2].startswith("0x") else 10) if match and match[2] else first
        if not 1 <= first <= last <= 2**32 - 1:
            raise ValueError(f"scope {word!r:.80}: expected fwmark:N or fwmark:FIRST-LAST, with numbers from 1 to {2**32 - 1}")
        return Scope.fwmarks(range(first, last + 1))
    try:
        return Scope.networks(word)
    except ValueError as error:
        raise ValueError(
            f"scope {word!r:.80} is not a network (198.18.0.0/15), fwmark:N, fwmark:A-B or everything: {error}"
        ) from None
