"""Health checks as people write them: a short text such as ``http:/health``, or a table (docs/reference/checks.md). Pure."""

import re
import shlex
from collections.abc import Mapping
from itertools import groupby
from typing import Any, Final

from pyminuteman._util.urls import HIDDEN
from pyminuteman.parsing import typed
from pyminuteman.parsing.fields import Invalid, Place, as_table, get, short
from pyminuteman.vips.health_check import KINDS_WITH_STATUS, SECRET_FIELDS, HealthCheck, InvalidHealthCheck, without_secrets

SHORT_FORMS: Final = "syn, tcp, udp, http:/PATH, https:/PATH, grpc[:SERVICE], grpcs[:SERVICE], dns:NAME or exec:/PROGRAM"
_TEXTS: Final = ("method", "host", "sni", "ca_file", "cert_file", "name", "type", "service")
_TYPES: Final = {**dict.fromkeys(_TEXTS, str), "port": int, "rise": int, "fall": int, "verify": bool}
_TIMES: Final = ("interval", "fast_interval", "timeout")
CHECK_KEYS: Final = frozenset({"kind", "statuses", "send_hex", "expect", "expect_hex", *_TIMES, *SECRET_FIELDS, *_TYPES})
_STATUSES: Final = re.compile(r"([1-5])xx|([1-5]\d\d)(?: *- *([1-5]\d\d))?", re.ASCII | re.IGNORECASE)
_STATUSES_MAX: Final = 500
"""As many as there are."""
_COMMAND_MAX_CHARACTERS: Final = 1 << 16
"""The time of shlex grows with the square of a word's length."""


def read_check(value: object, place: Place) -> HealthCheck:
    """Read the check at ``place``.

    Raises:
        Invalid: It is wrong. The place is that of the wrong key.
    """
    if not isinstance(value, str | dict):
        raise Invalid(place, 'check is not a table or a string such as "http:/health"; use "" for no check')
    values = _of_text(value, place) if isinstance(value, str) else _of_table(as_table(value, place, CHECK_KEYS), place)
    try:
        return HealthCheck(**values)
    except InvalidHealthCheck as error:
        key = error.key.removesuffix("_seconds")
        if isinstance(value, str):
            raise Invalid(place, f"check {_shown(value)}: {key} {error.reason}") from None
        key = f"{key}_hex" if f"{key}_hex" in value else key
        raise Invalid((*place, key) if key in value else place, f"{key} {error.reason}") from None


def host_file_in(value: object) -> str:
    """What a check names on the host, found without reading its values: a program, a file for TLS, or nothing."""
    if isinstance(value, str):
        return "a program" if typed.word(value.partition(":")[0]) == "exec" else ""
    if not isinstance(value, dict):
        return ""
    if value.get("command"):
        return "a program"
    return next((f"a {key}" for key in ("ca_file", "cert_file", "key_file") if value.get(key)), "")


def _shown(text: str) -> str:
    return short(without_secrets(text))


def _of_text(text: str, place: Place) -> dict[str, Any]:
    kind, colon, rest = text.strip().partition(":")
    kind = kind.strip().lower()
    if kind.startswith("{"):
        raise Invalid(
            place, 'check is not a valid table, such as { kind = "http", path = "/health" }; strings in it need quotes'
        )
    if kind in KINDS_WITH_STATUS and rest.startswith("//"):
        form = f"{kind}:/PATH" if kind.startswith("http") else f"{kind} or {kind}:SERVICE"
        raise Invalid(place, f"the check names a host; each backend is checked at its own address, so write {form}")
    if kind in {"http", "https"}:
        return {"kind": kind, "path": rest or "/"}
    if kind in {"grpc", "grpcs"}:
        return {"kind": kind, "service": rest.strip()}
    if kind == "dns":
        return {"kind": kind, "name": rest.strip()}
    if kind == "exec":
        if re.search(r"\s(?:-|\S*[:=])", rest):  # it would be taken for part of the path, which messages show
            raise Invalid(place, 'exec: takes no arguments; write { kind = "exec", command = ["/PROGRAM", "ARGUMENT"] }')
        return {"kind": kind, "command": (rest, "{address}", "{port}")}
    if colon or kind not in {"", "syn", "tcp", "udp"}:
        raise Invalid(place, f'{_shown(text)} is not a check: expected {SHORT_FORMS}, or "" for no check')
    return {"kind": kind}


def _of_table(row: Mapping[str, Any], place: Place) -> dict[str, Any]:
    values = {key: get(row, key, place, kind) for key, kind in _TYPES.items() if row.get(key) is not None}
    for key in ("path", "headers", "key_file"):  # not by get(), whose errors quote the value
        if (value := row.get(key)) is not None:
            values[key] = value.strip() if isinstance(value, str) else value
    values["kind"] = typed.word(get(row, "kind", place, str))
    for key in values.keys() & {"method", "type"}:
        values[key] = values[key].upper()
    for key in _TIMES:
        if (value := row.get(key)) is not None:
            seconds = typed.seconds(value)
            values[f"{key}_seconds"] = value if seconds is None else seconds
    for key in ("send", "expect"):
        if (payload := _payload(row, key, place)) is not None:
            values[key] = payload
    for key, read in (("statuses", _statuses), ("command", _command)):
        if row.get(key) is not None:
            values[key] = read(row[key], (*place, key))
    return values


def _payload(row: Mapping[str, Any], key: str, place: Place) -> object:
    """Not stripped like other texts: line ends are part of many protocols."""
    in_hex = f"{key}_hex"
    if row.get(in_hex) is None:
        return row.get(key)
    if row.get(key) is not None:
        raise Invalid((*place, in_hex), f"{in_hex} cannot be combined with {key}")
    try:
        return bytes.fromhex(row[in_hex])
    except TypeError, ValueError:
        raise Invalid((*place, in_hex), f'{in_hex} is not pairs of hexadecimal digits, such as "1b 00 ff"') from None


def _statuses(value: object, place: Place) -> set[int]:
    statuses: set[int] = set()
    items = value if isinstance(value, list) else [value]
    if isinstance(value, str):
        items = value.split(",", _STATUSES_MAX)
    if len(items) > _STATUSES_MAX:
        raise Invalid(place, f"statuses has more than {_STATUSES_MAX} items")
    for item in items:
        match = _STATUSES.fullmatch(item.strip() if isinstance(item, str) else short(item))
        low = 0 if match is None else int(match[2] or f"{match[1]}00")
        high = -1 if match is None else int(match[3] or match[2] or f"{match[1]}99")
        if high < low:
            raise Invalid(place, f'statuses {short(item)} is not a status or a range, such as 200, "200-204" or "3xx"')
        statuses.update(range(low, high + 1))
    return statuses


def _command(value: object, place: Place) -> object:
    if not isinstance(value, str):
        return value
    if len(value) > _COMMAND_MAX_CHARACTERS:
        raise Invalid(place, f"command has more than {_COMMAND_MAX_CHARACTERS:,} characters; write it as a list")
    try:
        return shlex.split(value)
    except ValueError as error:
        raise Invalid(place, f"command cannot be split into words: {error}") from None


def plain_check(check: HealthCheck, *, secrets: bool = True) -> str | dict[str, Any]:
    """The inverse of :func:`read_check`.

    Without ``secrets``, queries, header values, arguments, the file of the key and what is sent become asterisks.
    """
    plain: dict[str, Any] = {"kind": check.kind}
    for key, value in check.given():
        if not secrets and key == "command":
            plain[key] = [value[0], *(HIDDEN for _ in value[1:])]
        elif not secrets and key == "key_file":
            plain[key] = HIDDEN
        elif not secrets and key in SECRET_FIELDS:
            plain[key] = _masked(value)
        elif isinstance(value, bytes):
            plain |= {key: value.decode()} if value.isascii() and b"\0" not in value else {f"{key}_hex": value.hex()}
        elif key == "statuses":
            plain[key] = _ranges(value)
        else:
            plain[key.removesuffix("_seconds")] = (
                dict(value) if key == "headers" else list(value) if key == "command" else value
            )
    return plain if len(plain) > 1 else check.kind


def _masked(value: bytes | str | tuple[tuple[str, str], ...]) -> object:
    if isinstance(value, tuple):
        return {name: HIDDEN for name, _ in value}
    if isinstance(value, bytes):
        return HIDDEN
    # A path has no login. Stored claims have this text and nodes compare it, so it must not change.
    path, mark, _ = value.partition("?")
    return f"{path}?{HIDDEN}" if mark else path


def _ranges(statuses: frozenset[int]) -> list[int | str]:
    runs = [[status for _, status in run] for _, run in groupby(enumerate(sorted(statuses)), lambda pair: pair[1] - pair[0])]
    return [f"{run[0]}-{run[-1]}" if run[1:] else run[0] for run in runs]
