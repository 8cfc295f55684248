"""Loads the configuration from a file, ``conf.d``, the environment and options; the later ones win.

Every error names the file, line and key, or the variable or option, and says what is accepted.
"""

import os
import stat
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

from pyminuteman.config.checks import Remark, remarks
from pyminuteman.config.document import read_config, scalar_keys
from pyminuteman.config.secrets import check_files, file_remarks
from pyminuteman.config.settings import KEYS, Configuration
from pyminuteman.errors import ConfigurationError
from pyminuteman.parsing.fields import Invalid, Place, closest, place_text, short
from pyminuteman.parsing.readers import Reader
from pyminuteman.parsing.text import decode, key_with_line, lines_of, parse

DEFAULT_PATH: Final = Path("/etc/minuteman/config.toml")

_PREFIX: Final = "MINUTEMAN_"
_FILES_MAX: Final = 1000
_FILE_MAX_BYTES: Final = 1 << 20
_DEPTH_MAX: Final = 16
"""A nesting limit, deeper than any valid key."""
_LISTS: Final = frozenset({("source",), ("policy", "rule")})
"""Lists that are concatenated across files."""
_NOTHING: Final[Mapping[str, str]] = MappingProxyType({})


@dataclass(slots=True)
class _File:
    shown: str
    text: str

    def key(self, place: Place) -> str:
        """The key with its line number, which is looked up only for errors."""
        return key_with_line(lines_of("toml", self.text), place)

    def error(self, place: Place, reason: str) -> ConfigurationError:
        return ConfigurationError(self.shown, self.key(place), reason)


@dataclass(slots=True)
class _Option:
    """The origin of a value outside files: an environment variable or an option."""

    where: str
    key: str

    def error(self, _place: Place, reason: str) -> ConfigurationError:
        return ConfigurationError(self.where, self.key, reason)


@dataclass(slots=True)
class _Merged:
    """The merged document, and the origin of each value."""

    document: dict[str, Any] = field(default_factory=dict)
    origins: dict[Place, tuple[_File | _Option, Place]] = field(default_factory=dict)

    def add_file(self, file: _File, table: Mapping[str, Any]) -> None:
        """Merge a file. Raises ConfigurationError for a key that another file has set."""
        self._merge(self.document, table, file, ())

    def _merge(self, into: dict[str, Any], table: Mapping[str, Any], file: _File, place: Place) -> None:
        for key, value in table.items():
            here = (*place, key)
            there = into.get(key)
            if isinstance(value, dict) and isinstance(there, dict | None):
                self.origins.setdefault(here, (file, here))
                self._merge(into.setdefault(key, {}), value, file, here)
            elif here in _LISTS and isinstance(value, list) and isinstance(there, list | None):
                self.origins.setdefault(here, (file, here))
                rows = into.setdefault(key, [])
                for index, row in enumerate(value):
                    self.origins[*here, len(rows)] = (file, (*here, index))
                    rows.append(row)
            elif there is None:
                self.origins[here] = (file, here)
                into[key] = value
            else:
                other, at = self.origins[here]
                first = f"{other.shown}, {other.key(at)}" if isinstance(other, _File) else other.key
                raise file.error(here, f"{short(key)} is set in {first}, too; remove one of the two")

    def set_value(self, key: str, value: object, origin: _Option) -> None:
        """Set a key, overriding the files."""
        *sections, last = key.split(".")
        table: Any = self.document
        for section in sections:
            table = table.setdefault(section, {})
            if not isinstance(table, dict):
                return  # validation will report the faulty file
        table[last] = value
        place = (*sections, last)
        for old in [old for old in self.origins if old[: len(place)] == place]:
            del self.origins[old]
        self.origins[place] = (origin, place)

    def error(self, place: Place, reason: str, path: str | None) -> ConfigurationError:
        """An error that points to the value's origin, or to the main file if it was not set."""
        for end in range(len(place), 0, -1):
            if place[:end] in self.origins:
                origin, local = self.origins[place[:end]]
                return origin.error((*local, *place[end:]), reason)
        return ConfigurationError(path, place_text(place), reason)


def load_config(
    path: Path | str | None = DEFAULT_PATH,
    *,
    environment: Mapping[str, str] = _NOTHING,
    overrides: Mapping[str, str] = _NOTHING,
) -> Configuration:
    """Load and validate the configuration. Blocks on the disk. For warnings, see :func:`all_remarks`.

    Files named ``*.toml`` in ``conf.d`` beside the file are read after it, sorted by name: tables are merged, ``[[source]]``
    and ``[[policy.rule]]`` are appended, and no key may be set in two files. The environment overrides the files, and
    ``overrides`` the environment.

    Args:
        path: The main file. With None no file is read, not even ``conf.d``.
        environment: Such as :data:`os.environ`. Only ``MINUTEMAN_SECTION_KEY`` variables are read, as in
            ``MINUTEMAN_NODE_BIND``; an unknown key of a known section is an error.
        overrides: Command-line values by dotted key, as in ``{"node.bind": "10.0.0.1:61420"}``.

    Raises:
        ConfigurationError: A setting is invalid, a file is unreadable, or others can read a secret file.
    """
    merged = _Merged()
    for each in _files(path):
        file = _File(str(each), decode(_content(each), str(each)))
        table = parse("toml", file.text, file.shown)
        if _is_deeper(table, _DEPTH_MAX):
            raise ConfigurationError(file.shown, "", "it is nested too deeply")
        merged.add_file(file, table)
    readers = scalar_keys()
    for key, text, origin in (*_from_environment(environment, readers), *_from_overrides(overrides, readers)):
        merged.set_value(key, readers[key].plain(text), origin)
    try:
        config = read_config(merged.document)
        check_files(config)
    except Invalid as error:
        raise merged.error(error.place, error.reason, None if path is None else str(path)) from None
    return config


def all_remarks(config: Configuration) -> tuple[Remark, ...]:
    """All warnings about a configuration and the files that it names. Blocks on the disk."""
    return (*remarks(config), *file_remarks(config))


def variable_name(key: str) -> str:
    """The environment variable for a dotted key: ``MINUTEMAN_STORE_ETCD_PREFIX``."""
    return _PREFIX + key.replace(".", "_").upper()


def _files(path: Path | str | None) -> list[Path]:
    if path is None:
        return []
    main = Path(path)
    directory = main.parent / "conf.d"
    try:
        names = [path.name for path in directory.iterdir() if path.suffix == ".toml" and not path.name.startswith(".")]
    except FileNotFoundError:
        return [main]
    except OSError as error:
        raise ConfigurationError(str(directory), "", error.strerror or str(error)) from error
    if len(names) > _FILES_MAX:
        raise ConfigurationError(str(directory), "", f"there are {len(names)} files; the limit is {_FILES_MAX}")
    return [main, *(directory / name for name in sorted(names))]


def _content(path: Path) -> bytes:
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # opening a FIFO would block
        with os.fdopen(descriptor, "rb") as file:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise ConfigurationError(str(path), "", "it is not a regular file")
            raw = file.read(_FILE_MAX_BYTES + 1)
    except (OSError, ValueError) as error:
        if isinstance(error, ConfigurationError):
            raise
        reason = error.strerror if isinstance(error, OSError) else None
        raise ConfigurationError(str(path), "", f"it cannot be read: {reason or error}") from error
    if len(raw) > _FILE_MAX_BYTES:
        raise ConfigurationError(str(path), "", f"it is larger than {_FILE_MAX_BYTES} bytes")
    return raw


def _is_deeper(value: object, depth: int) -> bool:
    """Whether tables and lists nest deeper than ``depth``. Iterative, because recursion could overflow the stack."""
    level = [value]
    for _ in range(depth):
        level = [
            inner
            for outer in level
            if isinstance(outer, dict | list)
            for inner in (outer.values() if isinstance(outer, dict) else outer)
        ]
    return bool(level)


def _unquoted(text: str) -> str:
    """Strip surrounding quotes, which Docker's ``--env-file`` and some units keep."""
    text = text.strip()
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text


def _from_environment(environment: Mapping[str, str], readers: Mapping[str, Reader]) -> Iterator[tuple[str, str, _Option]]:
    names = {variable_name(key): key for key in readers}
    sections = {section.partition(".")[0].upper() for section in KEYS}
    for name in sorted(environment):
        if name in names:
            yield names[name], _unquoted(environment[name]), _Option("environment", name)
        elif name.startswith(_PREFIX) and name.removeprefix(_PREFIX).partition("_")[0] in sections:
            close = closest(name, names)
            hint = f"did you mean {close}?" if close else "there is no such key; lists of tables can be set in files only"
            raise ConfigurationError("environment", name, hint)


def _from_overrides(overrides: Mapping[str, str], readers: Mapping[str, Reader]) -> Iterator[tuple[str, str, _Option]]:
    for key, text in overrides.items():
        if key not in readers:
            close = closest(key, readers)
            raise ConfigurationError(
                "options", short(key), "there is no such key" + (f"; did you mean {close!r}?" if close else "")
            )
        yield key, text, _Option("options", key)
