"""Masks a command's arguments in its output. Pure.

A program that rejects its arguments often repeats them, whole or in part, and the reason of a failure reaches all nodes.
"""

import json
import os
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Final
from urllib.parse import unquote

from pyminuteman._util.urls import HIDDEN, logins_in
from pyminuteman.addresses import parse_address

_SECRET_MIN: Final = 6
"""Shorter arguments, such as a port or a flag, would also be found in the program's own words."""


def without_arguments(output: bytes, arguments: Sequence[str]) -> bytes:
    """All places are found before any is masked, because one argument may overlap another."""
    is_secret = bytearray(len(output))
    for argument in arguments:
        for spelling in _spellings(argument):
            for match in re.finditer(re.escape(os.fsencode(spelling)), output):
                is_secret[match.start() : match.end()] = b"\1" * len(match[0])
    runs = re.finditer(b"\0+|\1+", is_secret)
    return b"".join(HIDDEN.encode() if is_secret[run.start()] else output[run.start() : run.end()] for run in runs)


def _spellings(argument: str) -> set[str]:
    secrets = {argument, *_values(argument)}
    with suppress(ValueError):  # it is neither a shell's script nor a connection string
        for previous, word in pairwise(["", *shlex.split(argument)]):
            secrets.update(_values(word))
            if previous.startswith("-"):
                secrets.add(word)
    secrets = {secret for secret in secrets if len(secret) >= _SECRET_MIN and not _is_address(secret)}
    secrets.update(login.split(":", 1)[-1] for login in logins_in(argument) if "://" in argument)
    spellings: set[str] = set()
    for secret in filter(None, secrets):
        spellings.update((secret, unquote(secret), repr(secret)[1:-1], json.dumps(secret)[1:-1]))
    return spellings


def _values(word: str) -> Iterator[str]:
    """The parts of ``-pVALUE``, ``key=VALUE&key=VALUE``, ``user:VALUE``, ``Header: Bearer VALUE`` and of a URL."""
    if _is_address(word):
        return
    if re.match(r"-\w", word):
        yield word[2:]
    yield word.partition("=")[2]
    yield from re.findall(r"=([^&;\s]+)", word)
    yield from re.findall(r"^[\w.@-]+:(?!//) *(.+)", word)
    yield from re.findall(r"^[\w-]+: *\w+ (.+)", word)
    yield from (login.split(":", 1)[-1] for login in logins_in(word))


def _is_address(word: str) -> bool:
    try:
        parse_address(word)
    except ValueError:
        return False
    return True
