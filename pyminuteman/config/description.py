"""The configuration as plain data, for programs and people. Pure."""

from pathlib import Path
from typing import Any

from pyminuteman._util.urls import hide_arguments, hide_secret_files, hide_secrets, logins_in
from pyminuteman.addresses import Endpoint, HostPort
from pyminuteman.config.settings import KEYS, Configuration
from pyminuteman.controller.options import SourceConfig
from pyminuteman.sources.kinds import kind_of
from pyminuteman.vips.check_document import plain_check
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.naming.allocation import AddressRange
from pyminuteman.vips.policy import Networks


def describe(config: Configuration, *, secrets: bool = False) -> dict[str, Any]:
    """The configuration as plain data: the inverse of :func:`~pyminuteman.config.document.read_config`.

    Users, passwords and queries in URLs become asterisks, unless ``secrets`` is true.
    """
    hidden = str if secrets else hide_secrets
    plain = {name: _section(name, getattr(config, name)) for name in KEYS if name != "source" and "." not in name}
    plain["node"]["tags"] = dict(config.node.tags)
    plain["host"]["ports"] = dict(config.host.ports)
    plain["store"] |= {name: _section(f"store.{name}", getattr(config.store, name)) for name in ("etcd", "limits")}
    plain["store"]["etcd"]["endpoints"] = [hidden(url) for url in config.store.etcd.endpoints]
    plain["policy"]["rule"] = [_section("policy.rule", rule) for rule in config.policy.rules]
    for rule in plain["policy"]["rule"]:
        rule["ports"] = [f"{low}-{high}" if low != high else str(low) for low, high in rule["ports"]]
    sources: list[dict[str, Any]] = [
        _source(source) | ({} if secrets else {"place": _shown_place(source)}) for source in config.sources
    ]
    for health in (plain["health"], *(source["health"] for source in sources if "health" in source)):
        if isinstance(health["check"], HealthCheck):
            health["check"] = plain_check(health["check"], secrets=secrets)
        if not secrets:
            health["check"] = _shown_check(health["check"])
    return {**plain, "source": sources}


def _shown_check(check: str | dict[str, Any]) -> str | dict[str, Any]:
    if isinstance(check, str):
        return hide_secrets(check) if check.lower().startswith("http") else hide_arguments(check)
    if "command" in check:
        program, *arguments = check["command"]
        return check | {"command": [hide_arguments(program), *arguments]}
    return check


def _source(source: SourceConfig) -> dict[str, Any]:
    own = {} if source.health is None else {"health": _section("source.health", source.health)}
    return _section("source", source) | own


def _section(kind: str, table: object) -> dict[str, Any]:
    return {key: _plain(getattr(table, key)) for key in KEYS[kind]}


def _shown_place(source: SourceConfig) -> str:
    """A valid source's options only name files with secrets, so they are shown, unless a secret may stand for its file."""
    kind = kind_of(source.kind)
    if kind.is_path:
        return source.place
    name, colon, rest = source.place.partition(":")
    url, mark, options = rest.partition("#" if kind.is_url else "?")
    if logins_in(rest) != logins_in(url):  # they may be the rest of a password
        return name + colon + hide_secrets(rest)
    return name + colon + hide_secrets(url) + mark + hide_secret_files(options)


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
