"""The text of a host's configuration and of its VIP file. Pure."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.soak.hosts.layout import MANAGED, address_of
from tests.soak.hosts.world import HostWorld
from tests.support.patience import PATIENT_NODE


def config_text(world: HostWorld, host: int, directory: Path) -> str:
    settings = {
        "node.name": f"n{host}",
        "node.bind": address_of(host),
        "node.state_directory": str(directory / "state"),
        "node.realtime": False,
        "node.tags": {"zone": f"zone{host % 2}"},
        "cluster.contacts": [address_of(other) for other in world.layout.hosts if world.layout.size > 1],
        "cluster.insecure": True,
        "source": [{"name": "files", "place": f"file:{directory / 'vips.toml'}"}],
        "names.ipv4_range": "198.19.0.1-198.19.255.255",
        "ipvs.managed": list(MANAGED),
        "ipvs.drain_seconds": 2,  # a comparison waits for the drains
        "ipvs.audit_seconds": 12,  # and for an audit, which removes a source address that is no longer used
        "host.floating_wait_seconds": 3,  # a busy machine stalls the holder
        "api.socket": str(directory / "api.sock"),
        "api.group": "",
        **PATIENT_NODE,
        **world.hosts[host].settings,
        "host.ports": world.ports(host),
    }
    return _lines(settings)


def vips_text(world: HostWorld, host: int) -> str:
    return "".join(f"[[vip]]\n{_lines(vip)}" for vip in world.document(host))


def _lines(table: Mapping[str, Any]) -> str:
    return "".join(f"{key} = {_toml(value)}\n" for key, value in table.items())


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f'"{key}" = {_toml(item)}' for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_toml, value)) + "]"
    return json.dumps(value)
