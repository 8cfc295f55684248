"""Applies a join token to a program's node, as ``minuteman join`` does for a daemon."""

import logging
from copy import deepcopy
from pathlib import Path
from typing import Any

from pyminuteman._system.paths import is_missing
from pyminuteman.errors import ConfigurationError
from pyminuteman.membership import HostNotReady, load_key_file, save_key_file
from pyminuteman.node.token import FLOATING, Token

_log = logging.getLogger("pyminuteman.daemon")


def add_settings(document: dict[str, Any], token: Token, *, has_kernel: bool) -> None:
    """Add the settings that all nodes share to a configuration. ``has_kernel`` is false if the node's kernel is a double.

    Raises:
        ConfigurationError: It has another value for one of them.
    """
    for key, value in token.needed_settings.items():
        if key == FLOATING and not (has_kernel and _inherits_floating(document.get("host", {}))):
            continue
        *sections, name = key.split(".")
        table = document
        for section in sections:
            table = table.setdefault(section, {})
            if not isinstance(table, dict):
                raise ConfigurationError("open_node", section, "expected a mapping of keys to values")
        if table.setdefault(name, deepcopy(value)) != value:
            raise ConfigurationError("open_node", key, f"the token sets it to {value!r} for all nodes; remove it from settings")


def _inherits_floating(host: object) -> bool:
    """Whether a node with this ``[host]`` section takes the token's floating addresses."""
    if not isinstance(host, dict):  # it is refused later
        return False
    if "floating" in host:  # a node of another LAN has its own list, or an empty one
        return False
    if host.get("setup") is False:
        return False
    return host.get("announce") != "none"


def keep_keys(path: Path, token: Token) -> None:
    """Write the token's keys to the key file. One that exists wins, because after a rotation it is newer than the token.

    Raises:
        HostNotReady: Its directory cannot be used.
        KeyringError: The file cannot be written, or is invalid.
    """
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    except PermissionError as error:
        remedy = "Run as root, or choose a directory that this user may write"
        raise HostNotReady(path.parent, "", f"cannot hold the cluster's key: {error.strerror}. {remedy}") from None
    except OSError as error:
        raise HostNotReady(path.parent, "", f"cannot hold the cluster's key: {error.strerror}") from error
    if is_missing(path):
        save_key_file(path, token.keys, overwrite=False)
    elif {key.text for key in token.keys}.isdisjoint(key.text for key in load_key_file(path)):
        _log.warning("%s has none of the token's keys, and is used in their place; delete it if the token is newer", path)
