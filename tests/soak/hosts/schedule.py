"""The steps for the hosts, from a seed alone. Pure.

A round plays every scenario once, in a shuffled order, with edits of VIPs in between. Each scenario ends with all daemons
running. Settings and VIPs carry over to the next round, so the hosts' history grows.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, Final

from tests.soak.hosts.choices import FLOATING_LISTS, RELOAD_SETTINGS, RESTART_SETTINGS, SWITCHED_OFF
from tests.soak.hosts.layout import FLOATING, address_of
from tests.soak.hosts.vip_edits import EDITS, LABELS, VipEdits, other_value, target_of
from tests.soak.hosts.world import HostWorld, parse_target
from tests.soak.steps import Kind, Step

LOSSES: Final = (Kind.RELOAD_FIREWALL, Kind.CLEAR_IPVS)
_PAUSES_SECONDS: Final = (0, 0.05, 0.1, 0.2, 0.3)
"""Some steps arrive while the daemon still works on the last one."""
_EDITS_IN_FIRST_ROUND, _EDITS_LATER = 6, 24
"""The most between two scenarios. The first round is short, because CI runs it."""
_UNAIDED_SECONDS: Final = 2.0
"""Time for a daemon to notice something by itself, before an edit makes it look."""


class HostPlanner:
    def __init__(self, seed: int, size: int) -> None:
        self._dice = Random(seed)  # noqa: S311 - a schedule, no secret
        self._world = HostWorld(size)
        self._vips = VipEdits(self._dice, self._world)
        self._steps: list[Step] = []
        self._edits: list[str] = []

    def rounds(self) -> Iterator[list[Step]]:
        for label in LABELS:
            self._add(self._vips.place(label))
        self._play_all(_EDITS_IN_FIRST_ROUND)
        while True:
            yield self._take()
            self._play_all(_EDITS_LATER)
            with self._switched_off(self._any_host()):  # so that such a host is compared too
                yield self._take()
            self._play_all(_EDITS_LATER)

    def _take(self) -> list[Step]:
        steps, self._steps = self._steps, []
        return steps

    def _play_all(self, most_edits: int) -> None:
        scenarios: list[Callable[[int], None]] = [self._change_floating]
        scenarios += [self._change_ports, self._replace_vip] * 3
        # A start costs as much as twenty edits, so settings share one. Some sit out, or they would always change in step.
        keys = self._dice.sample(list(RESTART_SETTINGS), len(RESTART_SETTINGS) - self._dice.randint(0, 2))
        scenarios += [partial(self._restart_with, keys[::2]), partial(self._restart_with, keys[1::2])]
        scenarios += [partial(self._reload_with, key) for key in RELOAD_SETTINGS]
        scenarios += [partial(self._lose, kind) for kind in LOSSES]
        scenarios += [partial(self._lose_while_stopped, kind) for kind in LOSSES]
        self._dice.shuffle(scenarios)
        for scenario in scenarios:
            self._edit_vips(most=most_edits)
            scenario(self._any_host())

    # Scenarios

    def _restart_with(self, keys: list[str], host: int) -> None:
        with self._stopped(host):
            for key in keys:
                self._configure(host, key, other_value(self._dice, RESTART_SETTINGS[key], self._setting(host, key)))

    def _reload_with(self, key: str, host: int) -> None:
        self._configure(host, key, other_value(self._dice, RELOAD_SETTINGS[key], self._setting(host, key)))

    def _lose(self, kind: Kind, host: int) -> None:
        self._add(Step(0, kind, (host,)), self._dice.choice((0, _UNAIDED_SECONDS)))

    def _lose_while_stopped(self, kind: Kind, host: int) -> None:
        with self._stopped(host):
            self._add(Step(0, kind, (host,)))

    def _replace_vip(self, _: int) -> None:
        label = self._dice.choice(LABELS)
        self._add(Step(0, Kind.REMOVE_VIP, self._world.owners[label], vip=label))
        self._edit_vips(most=2)
        self._add(self._vips.place(label))

    def _change_ports(self, host: int) -> None:
        targets = [parse_target(vip["listen"]) for vip in self._world.vips.values() if "listen" in vip]
        self._dice.shuffle(targets)
        ports = {}
        for port, target in enumerate(targets[: self._dice.randint(0, 4)], 5000):
            if target.protocol != "sctp":
                place = target._replace(address=address_of(host, ipv6=target.is_ipv6), port=port)
                ports[place.endpoint] = str(target)
        self._configure(host, "host.ports", ports)

    def _change_floating(self, _: int) -> None:
        """In the documented order: an address has VIPs only while all hosts list it."""
        addresses = other_value(self._dice, FLOATING_LISTS, self._setting(0, "host.floating") or [])
        dropped = set(FLOATING).difference(addresses)
        for label, vip in list(self._world.vips.items()):
            if target_of(vip).address in dropped:
                self._add(self._vips.place(label), _UNAIDED_SECONDS)
        for host in self._world.layout.hosts:
            self._add(Step(0, Kind.STOP, (host,)))
            self._configure(host, "host.floating", addresses)
            if self._setting(host, "host.sysctls") is False:  # a new address needs the ARP settings
                self._configure(host, "host.sysctls", None)
            self._add(Step(0, Kind.START, (host,)))
        for label, address in zip(LABELS, addresses, strict=False):
            self._add(self._vips.place(label, [address]))

    # What scenarios are made of

    @contextmanager
    def _stopped(self, host: int) -> Iterator[None]:
        self._add(Step(0, self._dice.choice((Kind.STOP, Kind.CRASH)), (host,)), 0)
        yield
        self._edit_vips(most=2)
        self._add(Step(0, Kind.START, (host,)))

    @contextmanager
    def _switched_off(self, host: int) -> Iterator[None]:
        key = self._dice.choice(list(SWITCHED_OFF))
        if self._setting(host, "host.floating"):  # the others cannot be combined with it
            key = "host.masquerade"
        before = self._setting(host, key)
        with self._stopped(host):
            self._configure(host, key, SWITCHED_OFF[key])
        yield
        with self._stopped(host):
            self._configure(host, key, before)

    def _edit_vips(self, most: int) -> None:
        for _ in range(self._dice.randint(0, most)):
            if not self._edits:
                self._edits = self._dice.sample(EDITS, len(EDITS))
            self._add(self._vips.edit(self._edits.pop()))

    def _configure(self, host: int, key: str, value: object) -> None:
        self._add(Step(0, Kind.CONFIGURE, (host,), changes={key: value}), 0)

    def _setting(self, host: int, key: str) -> Any:
        return self._world.hosts[host].settings.get(key)

    def _any_host(self) -> int:
        return self._dice.choice(self._world.layout.hosts)

    def _add(self, step: Step, pause_seconds: float | None = None) -> None:
        if pause_seconds is None:
            pause_seconds = self._dice.choice(_PAUSES_SECONDS)
        self._world.apply(step)
        self._steps.append(replace(step, pause_seconds=pause_seconds))
