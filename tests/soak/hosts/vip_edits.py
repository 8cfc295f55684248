"""Draws edits of VIPs that the documentation allows. Pure."""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, Final

from tests.soak.hosts.choices import BACKEND_OPTIONS, VIP_OPTIONS
from tests.soak.hosts.layout import FLOATING, PORTS, VIP_ADDRESSES, Target, address_of
from tests.soak.hosts.world import HostWorld, changed, parse_target
from tests.soak.steps import Kind, Step

LABELS: Final = tuple("abcdefgh")
EDITS: Final = (*VIP_OPTIONS, "backend", "backend", "listen", "owners")
_NAMES: Final = ("web", "db")
_WITHOUT_SLOW_START: Final = frozenset({"sh", "mh", "fo", "dh"})


class VipEdits:
    def __init__(self, dice: Random, world: HostWorld) -> None:
        self._dice, self._world = dice, world

    def place(self, label: str, addresses: Sequence[str] = VIP_ADDRESSES + _NAMES) -> Step:
        """Add the VIP at one of these addresses or names, or move it there."""
        taken = {target_of(vip) for vip in self._world.vips.values()}
        while True:
            protocol = self._dice.choice(("tcp", "tcp", "tcp", "tcp", "udp", "udp", "udp", "sctp"))
            target = Target(protocol, self._dice.choice(addresses), self._dice.choice(PORTS))
            if target not in taken:
                break
        changes = dict.fromkeys(("listen", "name", "protocol", "port", "flags", "forward"))
        if target.address in _NAMES:
            changes |= {"name": target.address, "protocol": protocol, "port": target.port}
        else:
            changes["listen"] = str(target)
        changes["backend"] = self._backends(target)
        return Step(0, Kind.EDIT_VIP, self._world.owners.get(label) or self._owners(), vip=label, changes=changes)

    def edit(self, key: str) -> Step:
        """Change one of EDITS in a VIP that exists."""
        while True:
            label = self._dice.choice(sorted(self._world.vips))
            if key == "listen":
                return self.place(label)
            if key == "owners":
                return Step(0, Kind.EDIT_VIP, self._owners(), vip=label)
            vip = self._world.vips[label]
            changes = self._changes(vip, key)
            if _is_allowed(changed(vip, changes)):
                return Step(0, Kind.EDIT_VIP, self._world.owners[label], vip=label, changes=changes)

    def _changes(self, vip: Mapping[str, Any], key: str) -> dict[str, Any]:
        """A new value, and what must change with it."""
        target = target_of(vip)
        if key == "backend":
            return {key: self._backends(target), "forward": None}
        value = other_value(self._dice, VIP_OPTIONS[key], vip.get(key))
        changes = {key: value}
        if key == "scheduler" and vip.get("flags") != ["ops"]:
            changes["flags"] = None
        if key == "flags" and value in (["sh-port"], ["mh-port"]):
            changes["scheduler"] = value[0].removesuffix("-port")
        if changes.get("scheduler") in _WITHOUT_SLOW_START:
            changes["slow_start"] = None
        if key == "slow_start" and vip.get("scheduler") in _WITHOUT_SLOW_START:
            changes |= {"scheduler": None, "flags": None}
        if key == "forward" and value:
            address = address_of(self._world.layout.direct_server, ipv6=target.is_ipv6)
            changes["backend"] = [{"address": address, "port": target.port}]
        return changes

    def _backends(self, target: Target) -> list[dict[str, Any]]:
        rows = []
        for machine in self._dice.sample(range(self._world.layout.outsider), self._dice.randint(1, 3)):
            row = {"address": address_of(machine, ipv6=target.is_ipv6), "port": self._dice.choice(PORTS)}
            if rows:  # the first one stays plain, so that the VIP must answer
                row = changed(row, {key: self._dice.choice(values) for key, values in BACKEND_OPTIONS.items()})
            rows.append(row)
        return rows

    def _owners(self) -> tuple[int, ...]:
        hosts = self._world.layout.hosts
        return tuple(sorted(self._dice.sample(hosts, self._dice.randint(1, len(hosts)))))


def _is_allowed(vip: Mapping[str, Any]) -> bool:
    target = target_of(vip)
    if vip.get("flags") == ["ops"] and target.protocol != "udp":
        return False
    if target.address in FLOATING:  # the direct server cannot have an address of its own LAN twice
        return "forward" not in vip
    return True


def target_of(vip: Mapping[str, Any]) -> Target:
    """Where a VIP listens. A name stands in place of the address."""
    if "listen" in vip:
        return parse_target(vip["listen"])
    return Target(vip["protocol"], vip["name"], vip["port"])


def other_value(dice: Random, values: Sequence[Any], present: object) -> Any:
    return dice.choice([value for value in values if value != present])
