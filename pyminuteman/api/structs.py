"""The base of the response types, which are plain dataclasses in every install, and the names of their fields in JSON.

One field has two names: ``counts.in`` in JSON is ``counts.in_`` in Python. msgspec cannot rename the field of a dataclass, so it is
renamed in the encoded text. That cannot touch a string's content, where every quotation mark is escaped (RFC 8259, section 7).
"""

from __future__ import annotations

import dataclasses
import re
from typing import TYPE_CHECKING, Any, ClassVar, Final, dataclass_transform

_IN_OF_COUNTS: Final = re.compile(rb'("counts"\s*:\s*\{[^{}]*?"in)"')


@dataclass_transform(field_specifiers=(dataclasses.field,))
class Struct:
    """Makes a dataclass of each subclass."""

    if TYPE_CHECKING:
        __dataclass_fields__: ClassVar[dict[str, dataclasses.Field[Any]]]

    def __init_subclass__(cls, *, kw_only: bool = False) -> None:
        dataclasses.dataclass(cls, kw_only=kw_only)

    def to_dict(self) -> dict[str, Any]:
        """Like ``dataclasses.asdict``, but with the field names of the HTTP API."""
        return dataclasses.asdict(self, dict_factory=lambda fields: {json_name(name): value for name, value in fields})


def json_name(attribute: str) -> str:
    """The name of a field in the API."""
    return "in" if attribute == "in_" else attribute


def with_json_names(encoded: bytes) -> bytes:
    """Turn the compact JSON of a response type into what the API sends."""
    return encoded.replace(b'"counts":{"in_":', b'"counts":{"in":')


def with_python_names(body: bytes) -> bytes:
    """Turn what the API sends into JSON that can be decoded as a response type."""
    return _IN_OF_COUNTS.sub(rb'\1_"', body)


try:
    from msgspec import Meta as Meta
except ModuleNotFoundError:
    if not TYPE_CHECKING:

        class Meta:
            """Stands in for a field's description, which only the OpenAPI document uses."""

            def __init__(self, **_keywords: object) -> None: ...
