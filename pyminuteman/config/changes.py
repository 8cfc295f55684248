"""Differences between two configurations: which take effect at once, and which need a restart. Pure.

:func:`takes_restart` decides this both for reloads and for the configuration reference.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields, replace
from functools import reduce
from operator import attrgetter, getitem
from typing import Any, Final

from pyminuteman.config.checks import check
from pyminuteman.config.description import describe
from pyminuteman.config.document import managed_of
from pyminuteman.config.settings import KEYS, Configuration
from pyminuteman.controller.options import SourceConfig
from pyminuteman.errors import ConfigurationError
from pyminuteman.membership.config import MembershipConfig, turn_seconds
from pyminuteman.parsing.fields import Invalid, place_text

_RELOADED: Final = frozenset({"source", "policy", "ipvs", "health", "log"})
"""Reloadable sections. The others need a restart: sockets, identities and cluster-wide agreement depend on them."""
_RELOADED_KEYS: Final = frozenset({"api.metrics_labels", "api.hosts", "host.ports", "host.drain_ports", "host.drain_export"})
_NOT_RELOADED: Final = frozenset({"health.concurrency"})
_SHOWN_MAX: Final = 80
"""Longer values are only reported as changed."""


@dataclass(frozen=True, slots=True)
class Change:
    """A setting that differs, and whether that needs a restart.

    ``key`` is dotted, as in ``node.bind``. A whole source is ``source.NAME``, and all rules together are ``policy.rule``.
    """

    key: str
    restart: bool


def takes_restart(key: str) -> bool:
    """Whether changing this dotted key needs a restart rather than a reload."""
    return key in _NOT_RELOADED or (key.partition(".")[0] not in _RELOADED and key not in _RELOADED_KEYS)


def changed(old: Configuration, new: Configuration) -> tuple[Change, ...]:
    """The changed settings, in section order. Sources are matched by name, regardless of order."""
    before, after = dict(_settings(old)), dict(_settings(new))
    sections = list(KEYS)
    keys = sorted(dict.fromkeys([*before, *after]), key=lambda key: sections.index(key.partition(".")[0]))
    return tuple(Change(key, takes_restart(key)) for key in keys if before.get(key) != after.get(key))


def restart_needed(old: Configuration, new: Configuration) -> tuple[str, ...]:
    """The changed keys that need a restart, in section order."""
    return tuple(change.key for change in changed(old, new) if change.restart)


def in_force(old: Configuration, new: Configuration) -> Configuration:
    """The effective configuration after a reload: ``new``, with ``old`` values for keys that need a restart.

    Raises:
        ConfigurationError: That combination is invalid.
    """
    tables = {section.name: _mixed(section.name, old, new) for section in fields(Configuration) if section.name != "sources"}
    config = Configuration(sources=new.sources, **tables)
    if new.ipvs.managed == managed_of(new):  # not set: derive it from the effective names and policy
        config = replace(config, ipvs=replace(config.ipvs, managed=managed_of(config) or old.ipvs.managed))
    try:
        check(config)
    except Invalid as error:
        waiting = ", ".join(restart_needed(old, new))
        raise ConfigurationError(
            None, place_text(error.place), f"{error.reason}; it may be valid after a restart, which {waiting} needs"
        ) from None
    return config


def describe_changes(old: Configuration, new: Configuration) -> tuple[list[str], list[str]]:
    """Describe the changes without secrets: lines for those in effect at once, and for those that need a restart."""
    lines: list[str] = []
    restart: list[str] = []
    before, after = describe(old), describe(new)
    for change in changed(old, new):
        section, _, name = change.key.partition(".")
        if section == "source":
            lines += _source_changes(name, old.source(name), new.source(name))
        else:
            text = _format_change(_lookup(before, change.key), _lookup(after, change.key))
            (restart if change.restart else lines).append(f"{change.key}: {text}")
    return lines, restart


def _mixed(name: str, old: Configuration, new: Configuration) -> Any:
    """A section of ``new``, with ``old`` values for keys that need a restart."""
    before, after = getattr(old, name), getattr(new, name)
    kept = {field.name: getattr(before, field.name) for field in fields(before) if takes_restart(f"{name}.{field.name}")}
    return replace(after, **kept)


def _source_changes(name: str, old: SourceConfig | None, new: SourceConfig | None) -> Iterator[str]:
    if old is None or new is None:
        yield f"source.{name}: {'added' if old is None else 'removed'}"
        return
    before, after = describe(Configuration(sources=(old, new)))["source"]
    for field in fields(SourceConfig):
        if getattr(old, field.name) == getattr(new, field.name):
            continue
        was, now = before.get(field.name), after.get(field.name)
        if isinstance(was, dict) and isinstance(now, dict):
            yield from (
                f"source.{name}.{field.name}.{key}: {_format_change(was[key], now[key])}" for key in was if was[key] != now[key]
            )
        elif field.name == "health":
            yield f"source.{name}.health: {'as in [health]' if now is None else 'its own'}"
        else:
            yield f"source.{name}.{field.name}: {_format_change(was, now)}"


def _lookup(plain: Mapping[str, Any], key: str) -> Any:
    return reduce(getitem, key.split("."), plain)


def _format_change(old: object, new: object) -> str:
    """``OLD -> NEW``, or ``changed`` if the values are long or differ only in secrets."""
    before, after = (json.dumps(value, ensure_ascii=False) for value in (old, new))
    return f"{before} -> {after}" if before != after and max(len(before), len(after)) <= _SHOWN_MAX else "changed"


def _settings(config: Configuration) -> Iterator[tuple[str, Any]]:
    """Every setting by dotted key, except membership constants that equal the profile's."""
    yield from ((f"source.{source.name}", source) for source in config.sources)
    yield "policy.rule", config.policy.rules
    defaults = MembershipConfig.profile(config.node.profile)
    if turn_seconds(config.membership) != turn_seconds(defaults):  # setting it has an effect, even at the profile's value
        yield "membership.heartbeat_interval_seconds", config.membership.heartbeat_interval_seconds
    for section, keys in KEYS.items():
        if section in {"source", "source.health", "policy.rule"}:
            continue
        table = attrgetter(section)(config)
        for key in keys:
            value = getattr(table, key)
            if section != "membership" or value != getattr(defaults, key):
                yield f"{section}.{key}", value
