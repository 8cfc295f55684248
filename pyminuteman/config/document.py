"""Reads the configuration from plain data, as TOML holds it. Pure."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

from pyminuteman.config.checks import check
from pyminuteman.config.settings import KEYS, SECTIONS, Configuration, EtcdConfig, StoreConfig
from pyminuteman.controller.options import SourceConfig
from pyminuteman.errors import ConfigurationError
from pyminuteman.health.options import HealthConfig, SourceHealthConfig
from pyminuteman.kv.store import StoreLimits
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.parsing.fields import Invalid, Place, as_table, get, tables
from pyminuteman.parsing.readers import Reader
from pyminuteman.vips.naming.allocation import IPV4_NETWORK, IPV4_RANGE, MESOS_NETWORK, default_ipv4_range
from pyminuteman.vips.policy import Policy, Rule

_SOURCES_MAX: Final = 1000
_RULES_MAX: Final = 10_000
_INNER: Final = {"store": ("etcd", "limits"), "source": ("health",), "policy": ("rule",)}
_TOP: Final = tuple(name for name in KEYS if "." not in name)
_PLAIN: Final = ("node", "cluster", "names", "ipvs", "health", "host", "namespaces", "api", "log")
"""Sections that have no subtables and depend on no other section."""


def scalar_keys() -> dict[str, Reader]:
    """The dotted keys that can be set outside a file: all except those in lists of tables."""
    return {
        f"{section}.{key}": reader
        for section, readers in KEYS.items()
        if not section.startswith(("source", "policy.rule"))
        for key, reader in readers.items()
    }


def read_config(document: object) -> Configuration:
    """Build and validate a configuration from a parsed document.

    Raises:
        Invalid: A key, its place or its value is wrong.
    """
    top = as_table(document, (), _TOP)
    plain = {name: _section(SECTIONS[name], name, top) for name in _PLAIN}
    profile = partial(replace, MembershipConfig.profile(plain["node"].profile))
    config = Configuration(
        **plain,
        membership=_section(profile, "membership", top),
        store=_store(_table(top, ("store",), "store")),
        sources=tuple(_source(row, place, plain["health"]) for row, place in _rows(top, "source", (), _SOURCES_MAX)),
        policy=_policy(_table(top, ("policy",), "policy")),
    )
    if "max_loss_percent" in top.get("ipvs", {}):
        config = replace(config, ipvs=replace(config.ipvs, guards_orders=True))
    if config.names.ipv4_range is IPV4_RANGE:  # a range that was set is another object, even if equal
        config = replace(config, names=replace(config.names, ipv4_range=default_ipv4_range(config.ipvs.managed)))
    if not config.ipvs.managed:
        if "managed" in top.get("ipvs", {}):
            raise Invalid(
                ("ipvs", "managed"),
                "managed is empty, so the daemon could not create any service; leave it out to use the networks of "
                "[names] and [policy]",
            )
        managed = managed_of(config)
        if not managed:
            raise Invalid(
                ("ipvs", "managed"),
                "there is no network for VIPs: set managed, a range in [names], or the policy's vip_networks",
            )
        config = replace(config, ipvs=replace(config.ipvs, managed=managed))
    check(config)
    return config


def _table(outer: Mapping[str, Any], place: Place, kind: str) -> Mapping[str, Any]:
    """The table at ``place``, checked for unknown keys; empty if absent."""
    return as_table(outer.get(str(place[-1]), {}), place, [*KEYS[kind], *_INNER.get(kind, ())])


def _section[T](make: Callable[..., T], kind: str, outer: Mapping[str, Any]) -> T:
    """Build a section that occurs once."""
    place = tuple(kind.split("."))
    return _build(make, kind, _table(outer, place, kind), place)


def _build[T](make: Callable[..., T], kind: str, table: Mapping[str, Any], place: Place, **inner: Any) -> T:
    """Build a settings object from a table's keys and its already built subtables."""
    values = {key: reader.read(table[key], (*place, key)) for key, reader in KEYS[kind].items() if key in table}
    try:
        return make(**values, **inner)
    except ConfigurationError as error:  # conflicting keys
        raise Invalid((*place, error.key), f"{error.key} {error.reason}") from None


def _rows(table: Mapping[str, Any], name: str, base: Place, max_rows: int) -> Iterator[tuple[Mapping[str, Any], Place]]:
    place: Place = (*base, name)
    kind = ".".join(map(str, place))
    rows = tables(table, name, base)
    if len(rows) > max_rows:
        raise Invalid(place, f"there are {len(rows)}; the limit is {max_rows}")
    for index, row in enumerate(rows):
        yield as_table(row, (*place, index), [*KEYS[kind], *_INNER.get(kind, ())]), (*place, index)


def _store(table: Mapping[str, Any]) -> StoreConfig:
    if isinstance(limits := table.get("limits"), dict) and "lease_seconds" in limits:
        raise Invalid(("store", "limits", "lease_seconds"), "lease_seconds belongs in [store]")
    etcd, kept = _section(EtcdConfig, "store.etcd", table), _section(StoreLimits, "store.limits", table)
    return _build(StoreConfig, "store", table, ("store",), etcd=etcd, limits=kept)


def _source(row: Mapping[str, Any], place: Place, general: HealthConfig) -> SourceConfig:
    for key in ("name", "place"):
        get(row, key, place, str)
    health, within = None, (*place, "health")
    if "health" in row:
        defaults = {key: getattr(general, key) for key in KEYS["source.health"]}
        health = _build(partial(SourceHealthConfig, **defaults), "source.health", _table(row, within, "source.health"), within)
    return _build(SourceConfig, "source", row, place, health=health)


def _policy(table: Mapping[str, Any]) -> Policy:
    rules = tuple(_build(Rule, "policy.rule", row, place) for row, place in _rows(table, "rule", ("policy",), _RULES_MAX))
    return _build(Policy, "policy", table, ("policy",), **({"rules": rules} if "rule" in table else {}))


def managed_of(config: Configuration) -> tuple[str, ...]:
    """The default of ``ipvs.managed``: the ranges of names, and the rules' ``vip_networks``.

    With the default range it includes Minuteman's network, in which users may have given VIPs fixed addresses.
    """
    networks: list[str] = []
    for addresses in config.names.ranges:
        networks += (IPV4_NETWORK, MESOS_NETWORK) if addresses is IPV4_RANGE else addresses.networks()
    return tuple(dict.fromkeys([*networks, *(text for rule in config.policy.rules for text in rule.vip_networks.texts)]))
