"""Line numbers of the keys in a TOML or JSON text. Pure.

The standard parsers report lines only for syntax errors, so the text is rescanned when validation fails. The scanners are short
because the syntax is known to be valid. A key in an inline table gets the line of its parent.
"""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Final

from pyminuteman.parsing.fields import Place

Lines = Mapping[Place, int]
"""The line number of each place in the data, counted from 1."""

# These read a text without escaped quotes. None repeats a group, for which ``re`` would keep 120 bytes for each character.
_KEY: Final = re.compile(r"""\s*(?:([A-Za-z0-9_-]+)|"([^"]*)"|'([^']*)')\s*(\.)?""")
_TOML_TOKEN: Final = re.compile(
    r"""
    \"{3} .*? "{3,5}   # strings of several lines
    | '{3} .*? '{3,5}
    | " [^"\n]* "
    | ' [^'\n]* '
    | \# [^\n]*
    | [\[\]{}\n]
    """,
    re.DOTALL | re.VERBOSE,
)
_JSON_TOKEN: Final = re.compile(r'"[^"]*"|[^\s\[\]{}:,"]+|[\[\]{}:,\n]')


def without_escapes(text: str) -> str:
    """A text of the same length, in which every double quote of a string that has escapes is a real one."""
    return text.replace("\\\\", "__").replace('\\"', "__")


def closest_line(lines: Lines, place: Place) -> int | None:
    """The line of a place or of its nearest ancestor; None for the root."""
    return next((lines[place[:end]] for end in range(len(place), 0, -1) if place[:end] in lines), None)


def toml_lines(text: str) -> Lines:
    """The lines of the tables and keys of a valid TOML text."""
    lines: dict[Place, int] = {}
    counts: dict[Place, int] = {}
    table: Place = ()
    for number, statement in _statements(without_escapes(text)):
        opening = "[[" if statement.startswith("[[") else "[" if statement.startswith("[") else ""
        keys = _keys(statement[len(opening) :])
        base = () if opening else table
        for key in keys[:-1]:
            base = (*base, key)
            lines.setdefault(base, number)
            base = (*base, counts[base] - 1) if base in counts else base
        base = (*base, *keys[-1:])
        lines.setdefault(base, number)
        if opening == "[[":
            counts[base] = counts.get(base, 0) + 1
            base = (*base, counts[base] - 1)
        lines[base] = number
        if opening:
            table = base
    return lines


def _statements(text: str) -> Iterator[tuple[int, str]]:
    """Headers and pairs, each with the line on which it begins; values that span lines are kept together."""
    start = begun_at = line = depth = 0
    position = 0
    while match := _TOML_TOKEN.search(text, position):
        lexeme, position = match[0], match.end()
        if lexeme in "[{":
            depth += 1
        elif lexeme in "]}":
            depth -= 1
        elif lexeme == "\n" and depth == 0:
            if statement := _code(text[start : match.start()]):
                yield begun_at + 1, statement
            line += 1
            start, begun_at = position, line
            continue
        line += lexeme.count("\n")
    if statement := _code(text[start:]):
        yield begun_at + 1, statement


def _code(statement: str) -> str:
    stripped = statement.strip()
    return "" if stripped.startswith("#") else stripped


def _keys(text: str) -> list[str]:
    keys: list[str] = []
    match = _KEY.match(text)
    while match:
        keys.append(match[1] or match[2] or match[3] or "")
        match = _KEY.match(text, match.end()) if match[4] else None
    return keys


def json_lines(text: str, only: Place | None = None) -> Lines:
    """The lines of the keys and array elements of a valid JSON text, or ``only`` of one place and its ancestors."""
    lines: dict[Place, int] = {}
    for place, line in _json_places(text):
        if only is None or place == only[: len(place)]:
            lines.setdefault(place, line)
        if only is not None and len(lines) == len(only):
            break
    return lines


def _json_places(text: str) -> Iterator[tuple[Place, int]]:
    stack: list[str | int] = []  # the current key or index of each open object or array
    line = 1
    key = ""
    for match in _JSON_TOKEN.finditer(without_escapes(text)):
        lexeme = match[0]
        if lexeme == "\n":
            line += 1
            continue
        if lexeme not in "]}:,":
            key = text[match.start() : match.end()]
            if stack and isinstance(stack[-1], int):
                yield tuple(stack), line
        if lexeme in "{[":
            stack.append("" if lexeme == "{" else 0)
        elif lexeme in "}]":
            stack.pop()
        elif lexeme == ":":
            stack[-1] = json.loads(key) if "\\" in key else key[1:-1]
            yield tuple(stack), line
        elif lexeme == "," and isinstance(at := stack[-1], int):
            stack[-1] = at + 1
