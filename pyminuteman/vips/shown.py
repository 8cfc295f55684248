"""The settings of VIPs and backends as people see them: with the keys of a VIP file, and without secrets. Pure."""

import json
from typing import Any

from pyminuteman.vips.model import Backend, VIPSettings
from pyminuteman.vips.settings import SETTINGS


def with_title(name: object, title: str) -> str:
    """A VIP's address or name with its title, if it has one: ``tcp://198.18.0.1:80 (shop)``."""
    return f"{name} ({title})" if title else str(name)


def shown_settings(settings: VIPSettings, check: object) -> dict[str, Any]:
    """Every setting, including the defaults. The check is given apart, since the store has it only without secrets."""
    return {setting.key: check if setting.key == "check" else setting.plain(settings) for setting in SETTINGS}


def shown_backend(backend: Backend) -> dict[str, Any]:
    """What a claim says of a backend, besides its address and port."""
    return {
        "weight": backend.weight,
        "agent": backend.agent,
        "local": None if backend.local is None else str(backend.local),
        "backup": backend.backup,
        "is_halted": backend.is_halted,
        "container": None if backend.container is None else backend.container.name,
        "is_unready": backend.is_unready,
    }


def value_text(value: object) -> str:
    """One of those values, for use in a sentence."""
    if value is None:
        return "not set"
    if isinstance(value, str):
        return value or "empty"
    if isinstance(value, float):
        return f"{value:g}"
    return json.dumps(value)
