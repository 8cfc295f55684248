"""The table of a VIP's settings. Files, tags, labels, the store, the API, the command line and the schema follow from it. Pure.

1. Each field of :class:`~pyminuteman.vips.model.VIPSettings` has one row. Otherwise this module cannot be imported.
2. The model has the defaults, and validates the values, because programs and other nodes make settings without any reader.
3. A setting comes after those that it depends on. If two do not fit together, the error names the later one.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from typing import Any, Final

from pyminuteman.errors import ConfigurationError
from pyminuteman.ipvs.service import flag_names, plain_persistence
from pyminuteman.parsing import typed
from pyminuteman.parsing.fields import Invalid, Place, choice, get, seconds
from pyminuteman.parsing.ipvs_words import FORWARD_WORDS, FORWARDS, read_flags, read_persistence, read_scheduler
from pyminuteman.parsing.text import parse
from pyminuteman.vips.check_document import SHORT_FORMS, plain_check, read_check
from pyminuteman.vips.model import DRAIN_MAX_SECONDS, RANGES_MAX, SLOW_START_MAX_SECONDS, InvalidVIPError, VIPSettings

DEFAULTS: Final = VIPSettings()
_FORWARDS: Final = {name: FORWARDS[name] for name in ("masquerade", "tunnel", "route")}
_WHEN_ALL_FAIL: Final = {"keep": "keep", "refuse": "refuse"}
_CLIENT_ADDRESS: Final = {"auto": "auto", "keep": "keep"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """How one field of the model is read, written and shown."""

    key: str
    """Its name in files, tags, labels and the API."""
    field: str
    """Its name in the model and in the store."""
    read: Callable[[Mapping[str, Any], Place], object]
    """Reads it from a VIP's table that has the key, or raises Invalid. It must accept a number or a switch as text."""
    schema: Mapping[str, object]
    """Its JSON schema, without the default."""
    words: Callable[[VIPSettings], str]
    """What ``minuteman vips`` prints for it."""
    write: Callable[[VIPSettings], object] | None = None
    """The inverse of ``read``, if a file does not hold the field's value as it is."""
    of_tag: Callable[[str], object] = str
    """Converts the text of a tag or a label to what ``read`` takes."""
    is_always_listed: bool = False
    """Whether it is written and printed even if it has its default."""

    def plain(self, settings: VIPSettings) -> object:
        """Its value as a file has it, including any secrets."""
        if self.write is None:
            return getattr(settings, self.field)
        return self.write(settings)


def _flags_of_tag(text: str) -> list[str]:
    return [flag for flag in text.split(",") if flag]


def _check_of_tag(text: str) -> object:
    """A table in the syntax of TOML or of JSON. Any other text is returned for the reader to judge."""
    if not text.startswith("{"):
        return text
    with suppress(ConfigurationError):
        return parse("json", text, "")
    with suppress(ConfigurationError):
        # On one line, so that the text cannot go on as a document. There, tomllib takes quadratic memory for a dotted key.
        return parse("toml", "table = " + " ".join(text.split("\n")), "")["table"]
    return text


def _read_prefer(row: Mapping[str, Any], place: Place) -> str:
    prefer: str = get(row, "prefer", place, str)
    return "host" if typed.word(prefer) == "host" else prefer  # the name of a node tag keeps its case


SETTINGS: Final = (
    Setting(
        key="scheduler",
        field="scheduler",
        read=read_scheduler,
        schema={"type": "string", "minLength": 1, "maxLength": 15},
        words=lambda settings: settings.scheduler,
        is_always_listed=True,
    ),
    Setting(
        key="flags",
        field="flags",
        read=lambda row, place: read_flags(row, place, read_scheduler(row, place)),
        schema={
            "type": "array",
            "items": {"enum": ["ops", "flag-1", "flag-2", "flag-3", "sh-fallback", "sh-port", "mh-fallback", "mh-port"]},
        },
        words=lambda settings: f"({','.join(flag_names(settings.scheduler, settings.flags))})",
        write=lambda settings: flag_names(settings.scheduler, settings.flags),
        of_tag=_flags_of_tag,
    ),
    Setting(
        key="persistence",
        field="persistence",
        read=read_persistence,
        schema={"oneOf": [{"$ref": "#/$defs/persistence"}, {"type": "null"}]},
        words=lambda settings: f"persistent {settings.persistence and settings.persistence.timeout_seconds}",
        write=lambda settings: plain_persistence(settings.persistence),
        of_tag=lambda text: {"timeout": text},  # so that errors mention the timeout
    ),
    Setting(
        key="forward",
        field="forward",
        read=lambda row, place: choice(row, "forward", place, _FORWARDS, also=FORWARD_WORDS),
        schema={"enum": list(_FORWARDS)},
        words=lambda settings: settings.forward.name.lower(),
        write=lambda settings: settings.forward.name.lower(),
        is_always_listed=True,
    ),
    Setting(
        key="drain",
        field="drain_seconds",
        read=lambda row, place: seconds(row, "drain", place, DRAIN_MAX_SECONDS),
        schema={"type": "number", "minimum": 0, "maximum": DRAIN_MAX_SECONDS, "description": "Seconds."},
        words=lambda settings: f"drain {settings.drain_seconds:g} s",
    ),
    Setting(
        key="second_chance",
        field="second_chance",
        read=lambda row, place: get(row, "second_chance", place, bool),
        schema={"type": "boolean", "description": "Whether a refused or unanswered TCP connection goes to another backend."},
        words=lambda _: "no second chance",
    ),
    Setting(
        key="check",
        field="check",
        read=lambda row, place: read_check(row["check"], (*place, "check")),
        schema={
            "oneOf": [{"type": "string"}, {"$ref": "#/$defs/check"}],
            "description": f"{SHORT_FORMS}, a table, or empty for no check.",
        },
        words=lambda settings: f"check {settings.check}",
        write=lambda settings: None if settings.check is None else plain_check(settings.check),
        of_tag=_check_of_tag,
    ),
    Setting(
        key="when_all_fail",
        field="when_all_fail",
        read=lambda row, place: choice(row, "when_all_fail", place, _WHEN_ALL_FAIL),
        schema={"enum": list(_WHEN_ALL_FAIL)},
        words=lambda _: "refuses when all fail",
    ),
    Setting(
        key="cut_connections",
        field="cut_connections",
        read=lambda row, place: get(row, "cut_connections", place, bool),
        schema={"type": "boolean", "description": "Whether a backend that fails its check loses its open connections."},
        words=lambda _: "cuts connections",
    ),
    Setting(
        key="slow_start",
        field="slow_start_seconds",
        read=lambda row, place: seconds(row, "slow_start", place, SLOW_START_MAX_SECONDS),
        schema={"$ref": "#/$defs/time", "description": "For how long the share of a new or returning backend grows."},
        words=lambda settings: f"slow start {settings.slow_start_seconds:g} s",
    ),
    Setting(
        key="prefer",
        field="prefer",
        read=_read_prefer,
        schema={"type": "string", "maxLength": 255, "description": "host, or the name of a node tag."},
        words=lambda settings: f"prefers {settings.prefer}",
    ),
    Setting(
        key="title",
        field="title",
        read=lambda row, place: get(row, "title", place, str),
        schema={"type": "string", "maxLength": 255, "description": "A name for people, which is shown beside the address."},
        words=lambda settings: f'title "{settings.title}"',
    ),
    Setting(
        key="client_address",
        field="client_address",
        read=lambda row, place: choice(row, "client_address", place, _CLIENT_ADDRESS),
        schema={"enum": list(_CLIENT_ADDRESS), "description": "With keep, a floating address masquerades no outside client."},
        words=lambda _: "keeps client addresses",
    ),
    Setting(
        key="more_ports",
        field="more_ports",
        read=lambda row, _: [row["more_ports"]] if type(row["more_ports"]) is int else row["more_ports"],
        schema={
            "type": ["array", "string"],
            "maxItems": RANGES_MAX,
            "items": {"type": ["string", "integer"]},
            "description": "Further ports, and ranges such as 30000-30099. A client reaches one server at all of them.",
        },
        words=lambda settings: f"more ports {','.join(map(str, settings.more_ports))}",
        write=lambda settings: list(settings.more_ports),
    ),
)
BY_KEY: Final = {setting.key: setting for setting in SETTINGS}


def require_rows(model: type[Any], table: Iterable[Setting]) -> None:
    """Raise TypeError unless the table has a row for each field of the model, and no other."""
    unmatched = {field.name for field in fields(model)} ^ {setting.field for setting in table}
    if unmatched:
        raise TypeError(f"{', '.join(sorted(unmatched))}: a setting needs a field in {model.__name__} and a row in {__name__}")


require_rows(VIPSettings, SETTINGS)


def read_settings(row: Mapping[str, Any], place: Place) -> VIPSettings:
    """Read the settings in a VIP's table. Raises Invalid with the place of the wrong key."""
    given = [setting for setting in SETTINGS if row.get(setting.key) is not None]
    values: dict[str, Any] = {setting.field: setting.read(row, place) for setting in given}
    try:
        return VIPSettings(**values)
    except InvalidVIPError:
        raise next(_faults(given, values, place)) from None


def _faults(given: Iterable[Setting], values: Mapping[str, Any], place: Place) -> Iterator[Invalid]:
    """Add the settings one at a time, to find the keys that the model refuses. That is too slow to do for every VIP."""
    settings = DEFAULTS
    for setting in given:  # pragma: no branch - the caller takes only the first fault
        try:
            settings = replace(settings, **{setting.field: values[setting.field]})
        except InvalidVIPError as error:
            yield Invalid((*place, setting.key), str(error))


def plain_settings(settings: VIPSettings) -> dict[str, object]:
    """The inverse of :func:`read_settings`."""
    plain: dict[str, object] = {}
    for setting in _listed(settings):
        value = setting.plain(settings)
        if isinstance(value, dict):  # TOML has no null
            value = {name: inner for name, inner in value.items() if inner is not None}
        plain[setting.key] = value
    return plain


def settings_text(settings: VIPSettings) -> str:
    """``mh (mh-port) persistent 300 masquerade drain 30 s``."""
    return " ".join(setting.words(settings) for setting in _listed(settings))


def _listed(settings: VIPSettings) -> list[Setting]:
    return [
        setting
        for setting in SETTINGS
        if setting.is_always_listed or getattr(settings, setting.field) != getattr(DEFAULTS, setting.field)
    ]
