"""Desired tables as TOML text. Pure.

Most defaults are left out, so that people can read it; the JSON form has every key.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any


def format_toml(services: Iterable[Mapping[str, Any]]) -> str:
    """Format the result of :func:`pyminuteman.cli.kernel_table.desired.to_plain`."""
    lines: list[str] = []
    for service in services:
        lines += ["[[service]]", *_pairs(service, ""), ""]
        for destination in service["destination"]:
            lines += ["  [[service.destination]]", *_pairs(destination, "  "), ""]
    return "\n".join(lines)


def _pairs(table: Mapping[str, Any], indent: str) -> list[str]:
    thresholds = {"upper_threshold", "lower_threshold"}
    return [
        f"{indent}{name} = {toml_value(value)}"
        for name, value in table.items()
        if name not in {"destination", "statistics"}
        and value is not None
        and value != []
        and not (name in thresholds and not value)
    ]


def toml_value(value: Any) -> str:
    """A value in TOML. The keys of tables must be plain words."""
    if isinstance(value, Mapping):
        pairs = [f"{name} = {toml_value(inner)}" for name, inner in value.items() if inner is not None]
        return f"{{ {', '.join(pairs)} }}"
    if isinstance(value, list):
        return f"[{', '.join(map(toml_value, value))}]"
    # A JSON string is a TOML basic string, except for DEL and escaped surrogates.
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
