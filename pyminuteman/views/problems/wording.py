"""What the finders of problems share. Pure."""

import shlex
from collections.abc import Iterator
from typing import Final

type Found = Iterator[tuple[str, str]]
"""Problems, as kind and text."""
LISTED_MAX: Final = 10
"""Problems of one kind that are listed one by one. Things tend to fail together, and would crowd out other kinds."""


def rest(kind: str, total: int, text: str) -> Found:
    """The problem that stands for those beyond the limit."""
    if total > LISTED_MAX:
        yield kind, f"{total - LISTED_MAX:,} more {text}"


def forget_command(name: str) -> str:
    """The command that forgets a member, for pasting into a shell."""
    end_of_options = ["--"] if name.startswith("-") else []
    return shlex.join(["minuteman", "members", "forget", *end_of_options, name])
