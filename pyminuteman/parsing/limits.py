"""Recognises texts that would cost Python's parsers far more than any real document of their size. Pure."""

import re
from typing import Final

from pyminuteman.parsing.positions import without_escapes

KEY_PARTS_MAX: Final = 32
"""tomllib keeps every prefix of a dotted key, so 8,000 parts cost 300 MB. Our deepest keys have four."""
_MANY_VALUES: Final = 500_000
"""Five times the longest valid list, that of a document's VIPs."""
_PIECE_CHARACTERS: Final = 1 << 16
_VALUE_MIN_CHARACTERS: Final = 4
"""Less than the average of any real document: the shortest backend, ``"::2",``, has six."""
DIGITS_MAX: Final = 10_000
"""tomllib keeps 140 bytes for each digit of a number while it reads it."""
_LONG_NUMBER: Final = re.compile(rf"(?<![0-9A-Fa-f_])[0-9A-Fa-f_]{{{DIGITS_MAX + 1}}}")
# The closing quotes are optional, or the search would begin again at each quote inside an unclosed string.
# No group is repeated, for which ``re`` would keep 120 bytes each time.
_TOML_TOKEN: Final = re.compile(
    r"""
    "{3} .*? (?:"{3,5} | \Z)
    | '{3} .*? (?:'{3,5} | \Z)
    | " [^"\n]* "?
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
    for match in _TOML_TOKEN.finditer(without_escapes(toml)):
        if match[0] == ".":
            parts += 1
        elif match[0] in ",=\n":
            parts = 1
        if parts > KEY_PARTS_MAX:
            return toml.count("\n", 0, match.start()) + 1
    return None


def line_of_long_number(toml: str) -> int | None:
    """The line of the first number that has too many digits. A bare key of such digits counts too."""
    if max(map(len, toml.split("\n"))) <= DIGITS_MAX:
        return None
    end = 0
    for token in _TOML_TOKEN.finditer(without_escapes(toml) + "\n"):
        if match := _LONG_NUMBER.search(toml, end, token.start()):
            return toml.count("\n", 0, match.start()) + 1
        end = token.end()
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
