"""What the finders of problems share. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, TypeAlias

Found: TypeAlias = Iterator[tuple[str, str]]
"""Problems, as kind and text."""
LISTED_MAX: Final = 10
"""Problems of one kind that are listed one by one. Things tend to fail together, and would crowd out other kinds."""


def rest(kind: str, total: int, text: str) -> Found:
    """The problem that stands for those beyond the limit."""
    if total > LISTED_MAX:
        yield kind, f"{total - LISTED_MAX:,} more {text}"
