"""The base of the response types: msgspec's where that is installed, and a dataclass elsewhere.

Only HTTP needs msgspec. A node inside a program returns the same types with the core dependencies alone.
"""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Any


class _Dataclass:
    """Makes a dataclass of each subclass, with the one option that the schema uses of ``msgspec.Struct``."""

    def __init_subclass__(cls, *, kw_only: bool = False) -> None:
        dataclasses.dataclass(cls, kw_only=kw_only)


def _field(*, name: str = "", **options: Any) -> Any:  # noqa: ARG001 - the name is for JSON
    return dataclasses.field(**options)


try:
    from msgspec import Meta as Meta
    from msgspec import Struct as Struct
    from msgspec import field as field
except ModuleNotFoundError:
    if not TYPE_CHECKING:
        Meta, Struct, field = dict, _Dataclass, _field
