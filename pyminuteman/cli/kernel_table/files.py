"""Reading a desired table from a file, whatever its format; every error names the file and the line."""

import sys
from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final, NoReturn

from pyminuteman.cli.kernel_table.desired import DesiredTable, from_plain
from pyminuteman.cli.kernel_table.rules_lines import rules_lines
from pyminuteman.cli.kernel_table.scopes import parse_scope
from pyminuteman.errors import ConfigurationError
from pyminuteman.ipvs import Destination, OutsideScope, Scope, Service, ServiceKey, parse_table
from pyminuteman.ipvs.ipvsadm_parser import is_rule
from pyminuteman.parsing.fields import Invalid, Place
from pyminuteman.parsing.positions import closest_line
from pyminuteman.parsing.text import decode, key_in_text, lines_of, parse

FORMATS: Final = ("toml", "json", "ipvsadm")
_EXTENSIONS: Final = {".toml": "toml", ".json": "json", ".rules": "ipvsadm", ".ipvsadm": "ipvsadm"}
_STDIN: Final = "standard input"
_MAX_BYTES: Final = 256 << 20
"""Room for a million destinations. The limit keeps an endless input, such as /dev/zero, from exhausting memory."""


@dataclass(frozen=True)
class Source:
    """A parsed desired-state file."""

    path: str
    """For error messages; may be ``standard input``."""
    format: str
    text: str
    table: DesiredTable

    def line(self, service: ServiceKey, destination: Destination | None = None) -> int | None:
        """The line that defines a service or destination, if any. The first call scans the text again."""
        number = self._lines.get((service.packed, destination.key if destination else b""))
        return number or (self.line(service) if destination else None)

    @cached_property
    def _lines(self) -> Mapping[tuple[bytes, bytes], int | None]:
        if self.format == "ipvsadm":
            return rules_lines(self.text)
        places = lines_of(self.format, self.text)
        lines: dict[tuple[bytes, bytes], int | None] = {}
        for index, (service, rows) in enumerate(self.table.services.items()):
            lines[service.key.packed, b""] = closest_line(places, ("service", index))
            for at, row in enumerate(rows):
                lines[service.key.packed, row.key] = closest_line(places, ("service", index, "destination", at))
        return lines

    def scope(self, words: tuple[str, ...]) -> tuple[Scope, str]:
        """The scope and its description: ``--scope``, else the file's scope, else just the file's services.

        Raises:
            ConfigurationError: The file's scope is invalid, or a service is outside the scope.
        """
        if words:
            scope, why = parse_scope(words), " ".join(words)
        elif self.table.scope:
            scope, why = self._own_scope(), " ".join(self.table.scope) + f" (from {self.path})"
        else:
            keys = [service.key for service in self.table.services]
            named = f"the {len(keys)} services" if len(keys) > 1 else "the service"
            return Scope.services(keys), f"just {named} in {self.path}: no other can be removed"
        for service in self.table.services:
            if service.key not in scope:
                line = self.line(service.key)
                reason = (
                    f"{service.key} is outside the scope ({why}): it would be added, but never changed or removed afterwards"
                )
                raise ConfigurationError(self.path, f"line {line}" if line else str(service.key), reason) from OutsideScope(
                    reason
                )
        return scope, why

    def _own_scope(self) -> Scope:
        try:
            return parse_scope(self.table.scope)
        except ValueError as error:
            _fail(self.path, self.format, self.text, ("scope",), str(error))


def read_source(path: str, kind: str | None = None, *, allow_empty: bool = False) -> Source:
    """Read and parse a file; ``-`` is standard input.

    ``kind`` is one of :data:`FORMATS`, by default detected from the extension or content. ``allow_empty`` accepts a rules file
    of only comments, such as a listing pasted with ``#`` prompts.

    Raises:
        ConfigurationError: The file is unreadable or invalid.
    """
    shown = _STDIN if path == "-" else path
    text = _read(path, shown)
    kind = kind or _EXTENSIONS.get(Path(path).suffix.lower()) or _sniff(text)
    if kind == "ipvsadm":
        parsed = parse_table(text, path=shown)
        if not parsed and not allow_empty and path != "-" and text.strip():
            raise ConfigurationError(shown, "", "it contains no rule, only comments")
        services: dict[Service, tuple[Destination, ...]] = {service: tuple(rows) for service, rows in parsed.items()}
        return Source(shown, kind, text, DesiredTable(services))
    data = parse(kind, text, shown)
    try:
        return Source(shown, kind, text, from_plain(data))
    except Invalid as error:
        _fail(shown, kind, text, error.place, error.reason)


def _read(path: str, shown: str) -> str:
    try:
        with nullcontext(sys.stdin.buffer) if path == "-" else Path(path).open("rb") as file:
            raw = file.read(_MAX_BYTES + 1)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise ConfigurationError(shown, "", f"cannot be read: {reason}") from error
    if len(raw) > _MAX_BYTES:
        raise ConfigurationError(shown, "", f"it has more than {_MAX_BYTES >> 20} MiB, too large for a table")
    return decode(raw, shown)


def _sniff(text: str) -> str:
    """Guess the format from the first line that is not a comment."""
    for line in text.splitlines():
        word = line.strip()
        if word and not word.startswith("#"):
            if is_rule(word):
                return "ipvsadm"
            return "json" if word.startswith("{") else "toml"
    return "toml"


def _fail(shown: str, kind: str, text: str, place: Place, reason: str) -> NoReturn:
    raise ConfigurationError(shown, key_in_text(kind, text, place), reason) from None
