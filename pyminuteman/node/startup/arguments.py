"""Turns the arguments of :func:`~pyminuteman.node.open_node` into a configuration, by the rules of the daemon's files."""

import os
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from pyminuteman._util.arguments import check_kind
from pyminuteman.config.document import read_config
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.options import SourceConfig
from pyminuteman.errors import ConfigurationError
from pyminuteman.node.parts.composition import PROGRAM
from pyminuteman.node.startup.joining import add_settings
from pyminuteman.node.token import Token
from pyminuteman.parsing.fields import Invalid, place_text
from pyminuteman.sources.base import Source
from pyminuteman.sources.kinds import load_kind

NETWORK: Final = "198.18.0.0/15"
"""Managed beside the daemon's default. It belongs to nobody on the Internet (RFC 2544)."""
CLUSTER_STATE: Final = Path("/var/lib/pyminuteman")
SINGLE_STATE: Final = Path("/run/pyminuteman")
"""A single host has nothing to remember across a reboot, which empties the kernel's table."""
_KEYS: Final = {
    "name": ("node", "name"),
    "bind": ("node", "bind"),
    "state_directory": ("node", "state_directory"),
    "contacts": ("cluster", "contacts"),
    "key_file": ("cluster", "key_file"),
}
"""The setting that each argument stands for."""


class Request(NamedTuple):
    """What a program or the daemon has asked for. ``readers`` has the sources that it gave as objects."""

    config: Configuration
    readers: dict[str, Source]
    is_single: bool
    is_program: bool = True
    names_a_check: bool = True

    def client_sources(self) -> list[str]:
        """The push sources that the API's clients feed, and not the program itself."""
        own = {PROGRAM, *self.readers}
        return [source.name for source in self.config.sources if source.is_pushed and source.name not in own]


def read_arguments(
    arguments: Mapping[str, object],
    *,
    networks: Iterable[object],
    sources: Mapping[str, Source | str | os.PathLike[str]],
    settings: Mapping[str, Any],
    private_state: Path | None,
    token: Token | None = None,
    api: bool = False,
) -> Request:
    """Validate a program's arguments. ``private_state`` is the default state directory of a node whose kernel is a double.

    Raises:
        ConfigurationError: A value is invalid, or is given twice.
        TypeError: An argument is of the wrong type.
    """
    check_kind("settings", settings, Mapping, 'the tables of a configuration file, such as {"health": {"check": "http:/"}}')
    check_kind("sources", sources, Mapping, 'sources by name, such as {"files": "file:/etc/app/vips.d"}')
    document = _plain(settings)
    _refuse_daemon_settings(document, has_kernel=private_state is None, has_api=api)
    for argument, value in arguments.items():
        section, key = _KEYS[argument]
        if value is not None:
            table = _table(document, section)
            if key in table:
                raise _error(argument, f"{section}.{key} is also given in settings; remove one of the two")
            table[key] = _plain(_absolute(value) if argument in {"state_directory", "key_file"} else value)
    node, cluster = _table(document, "node"), _table(document, "cluster")
    if token is not None:
        add_settings(document, token, has_kernel=private_state is None)
        cluster["contacts"] = cluster.get("contacts") or list(token.contacts)
    is_single = not ({"bind", "advertise"} & node.keys() or any(map(cluster.get, ("contacts", "key_file", "insecure"))))
    if is_single:
        node["bind"] = "127.0.0.1:0"
    node.setdefault("state_directory", str(private_state or (SINGLE_STATE if is_single else CLUSTER_STATE)))
    if token is not None:
        cluster.setdefault("key_file", f"{node['state_directory']}/cluster.key")
    readers = _add_sources(document, sources, takes_pushes=api and private_state is not None)
    try:
        ipvs = _table(document, "ipvs")
        default = () if "managed" in ipvs else (*read_config(document).ipvs.managed, NETWORK)
        if isinstance(managed := ipvs.setdefault("managed", list(default)), list):
            managed += [network for network in _plain(list(networks)) if network not in managed]
        config = read_config(document)
    except Invalid as error:
        raise _error(_argument_at(error, arguments), error.reason) from None
    names_a_check = any(table.get("health", {}).get("check") for table in (document, *document["source"]))
    return Request(_with_places(config, readers), readers, is_single, names_a_check=names_a_check)


def _error(key: str, reason: str) -> ConfigurationError:
    return ConfigurationError("open_node", key, reason)


def _argument_at(error: Invalid, arguments: Mapping[str, object]) -> str:
    """The argument that holds the invalid value, or else the key of the setting."""
    given = (name for name, place in _KEYS.items() if arguments.get(name) is not None and error.place[:2] == place)
    return next(given, place_text(error.place))


def _absolute(path: object) -> object:
    return Path(path).absolute() if isinstance(path, str | os.PathLike) else path


def _plain(value: object) -> Any:
    """A copy as TOML would hold it. Paths, addresses and endpoints become text."""
    if isinstance(value, Mapping):
        return {key: _plain(inner) for key, inner in value.items()}
    if value is None or isinstance(value, str | int | float):
        return value
    # An endpoint is a named tuple, and a network can be iterated over. Neither is a list.
    return [_plain(inner) for inner in value] if type(value) in {list, tuple, set, frozenset} else str(value)  # type: ignore[attr-defined]


def _table(document: dict[str, Any], section: str) -> dict[str, Any]:
    table = document.setdefault(section, {})
    if not isinstance(table, dict):
        raise _error(section, "expected a mapping of keys to values")
    return table


def _refuse_daemon_settings(document: Mapping[str, Any], *, has_kernel: bool, has_api: bool) -> None:
    """Refuse the settings that would have no effect."""
    if "api" in document and not has_api:
        raise _error("api", "these settings have no effect unless you pass api=True")
    if "log" in document:
        raise _error("log", "a program sets up logging itself; the node's loggers begin with 'pyminuteman'")
    for section in () if has_kernel else ("host", "namespaces"):
        if section in document:
            raise _error(section, "with kernel=..., nothing is set up on the host or in its namespaces")


def _add_sources(
    document: dict[str, Any], sources: Mapping[str, Source | str | os.PathLike[str]], *, takes_pushes: bool
) -> dict[str, Source]:
    """Add a row for each source, and one for ``set_vips``. Return the sources that are objects."""
    rows = document.setdefault("source", [])
    if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
        raise _error("source", 'expected a list of mappings, such as [{"name": "files", "place": "file:/etc/app/vips.d"}]')
    readers: dict[str, Source] = {}
    for name, source in sources.items():
        if isinstance(source, str | os.PathLike):
            rows.append({"name": name, "place": source if isinstance(source, str) else f"file:{_absolute(source)}"})
        elif hasattr(source, "states"):
            readers[name] = source
        else:
            raise TypeError(f"sources[{name!r}]: expected a Source, a place or a path, not {type(source).__name__}")
    if PROGRAM in (*readers, *(row.get("name") for row in rows)):
        raise _error("sources", f"the name {PROGRAM!r} is reserved for the VIPs of set_vips; choose another")
    if not takes_pushes and any(str(row.get("place", "")).startswith("push:") for row in rows):
        remedy = "call set_vips, or pass a PushSource. To test a client, pass kernel=FakeKernel() and api=True"
        raise _error("sources", f"a program accepts no pushed documents; {remedy}")
    rows += [{"name": name, "place": "push:"} for name in (*readers, PROGRAM)]
    return readers


def _with_places(config: Configuration, readers: Mapping[str, Source]) -> Configuration:
    """Give each object of a known kind its place, so that labels get no more trust than they get in a daemon.

    Any other object is the program's own code, and is trusted like ``set_vips``.
    """

    def placed(source: SourceConfig) -> SourceConfig:
        named = replace(source, place=readers[source.name].name) if source.name in readers else source
        return named if load_kind(named.kind) else source

    return replace(config, sources=tuple(map(placed, config.sources)))
