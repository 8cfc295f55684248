"""Settings as fields of dataclasses, each with its reader beside its default and its docstring. Pure.

A reader takes a TOML value, or the text of an environment variable. It raises :class:`~pyminuteman.parsing.fields.Invalid`,
which names the place, the given value and the accepted ones.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, fields
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from pyminuteman._util.urls import may_be_secret
from pyminuteman.addresses import PORT_MAX, Endpoint, parse_contact, parse_network
from pyminuteman.errors import ConfigurationError
from pyminuteman.parsing import typed
from pyminuteman.parsing.fields import Invalid, Place, closest, short

_LIST_MAX: Final = 10_000
_PATH_MAX: Final = 4096
_NEVER_QUOTED: Final = frozenset({"endpoints", "key_file", "password_file", "token_file"})
"""A wrong value may be the secret itself, or a piece of a URL that was cut at a password's comma."""
_TYPES: Final[dict[type, str]] = {str: "a string", list: "a list", dict: "a table"}


@dataclass(frozen=True, slots=True)
class Reader:
    """The parser and schema of a setting.

    Attributes:
        read: Converts a TOML value, given its place, to the setting's value.
        plain: Converts an environment variable to a TOML value; invalid text is passed on for ``read`` to reject.
        schema: JSON Schema of the accepted values.
    """

    read: Callable[[Any, Place], Any]
    plain: Callable[[str], object] = str
    schema: Mapping[str, Any] = field(default_factory=lambda: {"type": "string"})


def setting(default: Any, reader: Reader) -> Any:
    """Declare a dataclass field that is set by the key of the same name."""
    return field(default=default, metadata={"reader": reader})


def readers_of(kind: type) -> dict[str, Reader]:
    """Return a dataclass's readers by key. Fields without a reader can be set only from code."""
    return {member.name: member.metadata["reader"] for member in fields(kind) if "reader" in member.metadata}


def check_pair(options: object, first: str, second: str) -> None:
    """Raise ConfigurationError if only one of the two settings is set."""
    for given, missing in ((first, second), (second, first)):
        if getattr(options, given) and not getattr(options, missing):
            raise ConfigurationError(None, given, f"cannot be set without {missing}")


def _name(place: Place) -> str:
    """The innermost key, skipping list indices."""
    return next((part for part in reversed(place) if isinstance(part, str)), "it")


def _is_time(place: Place) -> bool:
    """Whether the key takes a time such as ``1m30s`` besides a number."""
    return _name(place).endswith("_seconds")


def _invalid(place: Place, value: object, accepted: str) -> Invalid:
    if _name(place) in _NEVER_QUOTED:
        return Invalid(place, f"{_name(place)} has a value that is not {accepted}")
    return Invalid(place, f"{_name(place)} {short(value, may_be_vip=False)} is not {accepted}")


def _typed(value: Any, place: Place, kind: type) -> Any:
    if not isinstance(value, kind):
        raise _invalid(place, value, _TYPES[kind])
    return value


def text(pattern: str, accepted: str, max_bytes: int | None = None) -> Reader:
    """Printable text that matches ``pattern``, with an optional limit on its UTF-8 size."""
    compiled = re.compile(pattern)

    def read(value: Any, place: Place) -> str:
        string: str = _typed(value, place, str)
        long = max_bytes is not None and len(string.encode(errors="replace")) > max_bytes
        if long or not string.isprintable() or compiled.fullmatch(string) is None:
            raise _invalid(place, string, accepted)
        return string

    return Reader(read, schema={"type": "string", "title": accepted, "pattern": f"^(?:{pattern})$"})


def word(*words: str) -> Reader:
    """One of ``words``."""

    def read(value: Any, place: Place) -> str:
        string = typed.word(_typed(value, place, str))
        if string not in words:
            close = closest(string, words)
            hint = f"; did you mean {close!r}?" if close else ""
            raise Invalid(place, f"{_name(place)} {short(string)} is none of {', '.join(words)}{hint}")
        return string

    return Reader(read, schema={"type": "string", "enum": list(words)})


def _read_switch(value: Any, place: Place) -> bool:
    flag = typed.switch(value)
    if flag is None:
        raise _invalid(place, value, "true or false")
    return flag


switch: Final = Reader(_read_switch, schema={"type": "boolean"})


def whole(low: int, high: int) -> Reader:
    """A whole number."""

    def read(value: Any, place: Place) -> int:
        number = typed.whole_seconds(value) if _is_time(place) else typed.whole(value)
        if number is None or not low <= number <= high:
            raise _invalid(place, value, f"a whole number from {low} to {high}")
        return number

    return Reader(read, schema={"type": "integer", "minimum": low, "maximum": high})


def decimal(low: float, high: float) -> Reader:
    """A number, whole or not."""

    def read(value: Any, place: Place) -> float:
        number = typed.seconds(value) if _is_time(place) else typed.decimal(value)
        if number is None or not low <= number <= high:
            raise _invalid(place, value, f"a number from {low:g} to {high:.15g}")
        return number

    return Reader(read, schema={"type": "number", "minimum": low, "maximum": high})


def path(*, optional: bool = False) -> Reader:
    """An absolute path. If ``optional``, an empty string gives None."""

    def read(value: Any, place: Place) -> Path | None:
        string: str = _typed(value, place, str).strip()
        if optional and not string:
            return None
        is_path = string.startswith("/") and string.isprintable() and len(string) <= _PATH_MAX
        is_secret = _name(place) in _NEVER_QUOTED and may_be_secret(string)
        if not is_path or is_secret:
            raise _invalid(place, string, "an absolute path" + (", or empty" if optional else ""))
        return Path(string)

    title = "an absolute path" + (", or empty" if optional else "")
    return Reader(read, schema={"type": "string", "title": title, "pattern": "^(?:/.*)?$" if optional else "^/"})


def parsed(parse: Callable[[str], Any], title: str, accepted: str = "", *, example: str = "", optional: bool = False) -> Reader:
    """Text that ``parse`` understands.

    Args:
        parse: Raises ValueError for invalid text.
        title: A short description of the accepted values.
        accepted: That description for errors; if empty, the message from ``parse`` is used.
        example: Appended to the message from ``parse``.
        optional: An empty string gives None.
    """

    def read(value: Any, place: Place) -> Any:
        string: str = _typed(value, place, str).strip()
        if optional and not string:
            return None
        try:
            return parse(string)
        except ValueError as error:
            if accepted:
                raise _invalid(place, string, accepted) from None
            raise Invalid(place, f"{_name(place)}: {_cut(str(error))}{example}") from None

    return Reader(read, schema={"type": "string", "title": title + (", or empty" if optional else "")})


def _cut(reason: str) -> str:
    return reason if len(reason) <= 200 else f"{reason[:197]}..."  # noqa: PLR2004 - what fits two lines


def endpoint(port: int, *, optional: bool = False) -> Reader:
    """``ADDRESS:PORT``; ``port`` is the default port."""
    accepted = f"ADDRESS:PORT, such as 10.0.0.1:{port} or [fd00::1]:{port}"
    return parsed(partial(Endpoint.parse, default_port=port), "ADDRESS:PORT", accepted, optional=optional)


def contact(port: int) -> Reader:
    """``ADDRESS:PORT`` or ``NAME:PORT``."""
    title = "ADDRESS:PORT or NAME:PORT"
    return parsed(partial(parse_contact, default_port=port), title, f"{title}, such as 10.0.0.1:{port}")


def _address(text: str) -> str:
    if (canonical := typed.address(text)) is None:
        raise ValueError(text)
    return canonical


address: Final = parsed(_address, "an IP address", "an IP address")
"""An IP address, converted to canonical form."""


def _network(text: str) -> str:
    parse_network(text)
    return text


network: Final = parsed(_network, "a network", example="; networks are written as 198.18.0.0/15")
"""A network, or one address."""


def _url(text: str) -> str:
    text = re.sub(r"^https?:", lambda scheme: scheme[0].lower(), text, flags=re.IGNORECASE)
    parts = urlsplit(text)
    if (
        parts.scheme not in {"http", "https"}
        or not parts.hostname
        or parts.port == 0
        or not re.fullmatch(r"[!-~]{1,2048}", text)
    ):
        raise ValueError(text)
    return text


url: Final = parsed(_url, "a URL", "a URL, such as http://10.0.0.1:2379")


def _host_name(text: str) -> str:
    lower = typed.word(text).removesuffix(".")  # a trailing dot is valid
    if len(text) > 253 or re.fullmatch(r"(?!-)[a-z0-9_-]{1,63}(\.(?!-)[a-z0-9_-]{1,63})*", lower) is None:  # noqa: PLR2004 - RFC 1035
        raise ValueError(text)
    return lower


host_name: Final = parsed(_host_name, "a DNS name", "a DNS name, such as l4lb.minuteman.internal")
"""A DNS name, converted to lower case without a trailing dot."""


def _read_port_range(value: Any, place: Place) -> tuple[int, int]:
    raw = str(value) if type(value) is int and 0 < value <= PORT_MAX else value
    string: str = _typed(raw, place, str)
    if match := re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", string, re.ASCII):
        low, high = int(match[1]), int(match[2] or match[1])
        if 0 < low <= high <= PORT_MAX:
            return low, high
    raise _invalid(place, string, f'a port or a range of them (1 to {PORT_MAX}), such as "80" or "8000-8999"')


port_range: Final = Reader(
    _read_port_range,
    schema={
        "title": "a port, or FROM-TO",
        "anyOf": [
            {"type": "integer", "minimum": 1, "maximum": PORT_MAX},
            {"type": "string", "pattern": "^[0-9]{1,5}(?:-[0-9]{1,5})?$"},
        ],
    },
)
"""``80`` or ``8000-8999``."""


def many(reader: Reader, container: Callable[[Iterable[Any]], Any] = tuple) -> Reader:
    """A list, converted by ``container``; comma-separated outside of files."""

    def read(value: Any, place: Place) -> Any:
        rows: list[Any] = _typed(value, place, list)
        if len(rows) > _LIST_MAX:
            raise Invalid(place, f"{_name(place)} has {len(rows)} elements; the limit is {_LIST_MAX}")
        return container(reader.read(row, (*place, index)) for index, row in enumerate(rows))

    def plain(raw: str) -> object:
        return [reader.plain(part.strip()) for part in raw.split(",") if part.strip()]

    return Reader(read, plain, {"type": "array", "items": reader.schema, "maxItems": _LIST_MAX})


def _strings(value: Any, place: Place) -> tuple[tuple[str, str], ...]:
    if isinstance(value, _BadlySeparated):
        raise Invalid(place, f"{short(value)} looks like several {_name(place)} in one: separate them with commas")
    table: dict[str, Any] = _typed(value, place, dict)
    return tuple(sorted((name, _typed(text, (*place, name), str)) for name, text in table.items()))


class _BadlySeparated(str):
    """Marks NAME=VALUE pairs with the wrong separator. Not used for files, where a string may hold anything."""

    __slots__ = ()


def _pairs(raw: str) -> object:
    pairs = [part.strip().partition("=") for part in raw.split(",") if part.strip()]
    if any(re.search(r"[;\s][\w.-]+=", text) for _, _, text in pairs):
        return _BadlySeparated(raw)
    return {name: text for name, _, text in pairs} if all(equals for _, equals, _ in pairs) else raw


strings: Final = Reader(
    _strings, _pairs, {"type": "object", "title": "a table of strings", "additionalProperties": {"type": "string"}}
)
"""A table of strings, sorted by name; outside of files ``NAME=VALUE,NAME=VALUE``."""
