"""The configuration as plain data, for programs and people. Pure."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Final

from pyminuteman.addresses import Endpoint, HostPort
from pyminuteman.config.settings import KEYS, Configuration
from pyminuteman.controller.options import SourceConfig
from pyminuteman.vips.allocation import AddressRange
from pyminuteman.vips.check_document import plain_check
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.policy import Networks

_USER: Final = re.compile(r"(?<=//)[^/?#@\s]*@")
_QUERY: Final = re.compile(r"(?<=\?)[^#]+")


def describe(config: Configuration, *, secrets: bool = False) -> dict[str, Any]:
    """The configuration as plain data: the inverse of :func:`~pyminuteman.config.document.read_config`.

    Users, passwords and queries in URLs become asterisks, unless ``secrets`` is true.
    """
    hidden = str if secrets else _without_secrets
    plain = {name: _section(name, getattr(config, name)) for name in KEYS if name != "source" and "." not in name}
    plain["node"]["tags"] = dict(config.node.tags)
    plain["host"]["ports"] = dict(config.host.ports)
    plain["store"] |= {name: _section(f"store.{name}", getattr(config.store, name)) for name in ("etcd", "limits")}
    plain["store"]["etcd"]["endpoints"] = [hidden(url) for url in config.store.etcd.endpoints]
    plain["policy"]["rule"] = [_section("policy.rule", rule) for rule in config.policy.rules]
    for rule in plain["policy"]["rule"]:
        rule["ports"] = [f"{low}-{high}" if low != high else str(low) for low, high in rule["ports"]]
    sources: list[dict[str, Any]] = [_source(source) | {"place": hidden(source.place)} for source in config.sources]
    for health in (plain["health"], *(source["health"] for source in sources if "health" in source)):
        check = health["check"]
        if isinstance(check, HealthCheck):
            health["check"] = plain_check(check, secrets=secrets)
        elif check.lower().startswith("http"):
            health["check"] = check if secrets else _QUERY.sub("***", check)
    return {**plain, "source": sources}


def _source(source: SourceConfig) -> dict[str, Any]:
    own = {} if source.health is None else {"health": _section("source.health", source.health)}
    return _section("source", source) | own


def _section(kind: str, table: object) -> dict[str, Any]:
    return {key: _plain(getattr(table, key)) for key in KEYS[kind]}


def _without_secrets(place: str) -> str:
    shown = _USER.sub("***@", place)
    return _QUERY.sub("***", shown, count=1) if shown.startswith(("http:", "https:")) else shown


def _plain(value: Any) -> Any:
    match value:
        case AddressRange():
            return f"{value.address(0)}-{value.address(value.size)}"
        case Path() | Endpoint() | HostPort():
            return str(value)
        case Networks():
            return list(value.texts)
        case frozenset():
            return sorted(value)
        case tuple():
            return [_plain(item) for item in value]
        case _:
            return "" if value is None else value
