"""Recognises texts that would cost Python's parsers far more than any real document of their size. Pure."""

from __future__ import annotations

import re
from typing import Final

KEY_PARTS_MAX: Final = 32
"""tomllib keeps every prefix of a dotted key, so 8,000 parts cost 300 MB. Our deepest keys have four."""
_MANY_VALUES: Final = 500_000
"""Five times the longest valid list, that of a document's VIPs."""
_PIECE_CHARACTERS: Final = 1 << 16
_VALUE_MIN_CHARACTERS: Final = 4
"""Less than the average of any real document: the shortest backend, ``"::2",``, has six."""
# The closing quotes are optional, or the search would begin again at each quote inside an unclosed string.
_TOML_TOKEN: Final = re.compile(
    r"""
    "{3} (?:[^"\\]+ | \\. | "(?!""))* "{0,5}
    | '{3} (?:[^']+ | '(?!''))* '{0,5}
    | " (?:[^"\\\n]+ | \\.)* "?
    | ' [^'\n]* '?
    | \# [^\n]*
    | [.,=\n]
    """,
    re.DOTALL | re.VERBOSE,
)


def line_of_long_key(toml: str) -> int | None:
    """The line of the first dotted key that has too many parts."""
    if all(line.count(".") < KEY_PARTS_MAX for line in toml.split("\n")):
        return None
    parts = 1
    for match in _TOML_TOKEN.finditer(toml):
        if match[0] == ".":
            parts += 1
        elif match[0] in ",=\n":
            parts = 1
        if parts > KEY_PARTS_MAX:
            return toml.count("\n", 0, match.start()) + 1
    return None


def has_too_many_values(json: str) -> bool:
    """Whether it has very many values that are tiny, or that follow each other without the end of an object.

    Tiny values, such as ``{}``, take twenty times their size in memory. And the parser holds the GIL until it calls our hook at
    the end of an object, so even in a thread it stops the event loop for that long.
    """
    total = in_a_row = 0
    for at in range(0, len(json), _PIECE_CHARACTERS):
        piece = json[at : at + _PIECE_CHARACTERS]
        values = sum(map(piece.count, ",[{"))
        total += values
        in_a_row = 0 if "}" in piece else in_a_row + values
        if in_a_row > _MANY_VALUES:
            return True
    return total > max(_MANY_VALUES, len(json) // _VALUE_MIN_CHARACTERS)
