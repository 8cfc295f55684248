"""Keeps the way back open for the containers that this host reaches at their own address.

1. A host without such backends is not touched.
2. A VIP keeps its rule for as long as it is served, since removed backends still finish their connections.
3. Like IPVS's table, the rules stay when the daemon ends.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from math import inf
from typing import Final, NamedTuple

import trio

from pyminuteman.controller.kernel.reconciler import SecondChanceTask
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.containers import STEP, accept_replies
from pyminuteman.host.filter.sets import family_of
from pyminuteman.host.findings import StepStatus
from pyminuteman.host.hairpin import set_hairpin
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.desired import DesiredState
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.sorted_map import differing

_RETRY_SECONDS: Final = (0.05, 0.5, 2.0, 6.0)
"""The last wait outlasts a stale neighbour entry (delay_first_probe_time). After it, the next audit tries again."""


class _Shortcut(NamedTuple):
    vip: str
    container: str
    backend: BackendKey
    has_weight: bool
    """A restarted container may have its old addresses and a new bridge port. Only its weight shows that."""


def _shortcuts(resolution: Resolution) -> frozenset[_Shortcut]:
    mapped = {backend.local: backend.key for backend in resolution.vip.backends if backend.local is not None}
    return frozenset(
        _Shortcut(service.key.address, row.address, mapped[place], row.weight > 0)
        for service, rows in (resolution.services if mapped else ())
        for row in rows
        if (place := BackendKey(row.address, row.port)) in mapped
    )


class WithShortcuts:
    """Adds this work to a reconciler's second chance, which follows the same states."""

    def __init__(self, second_chance: SecondChanceTask) -> None:
        self._second_chance = second_chance
        self._resolutions: Mapping[VIPKey, Resolution] = {}
        self._shortcuts: dict[VIPKey, frozenset[_Shortcut]] = {}
        self._vips: frozenset[str] = frozenset()
        self._written: dict[int, frozenset[str]] = {}
        """The VIP addresses that have their rule, by IP version."""
        self._is_audit_due = False
        self._changed = trio.Event()
        self._problems: list[str] = []

    def follow(self, state: DesiredState, served: frozenset[ServiceKey], *, audit: bool) -> None:
        self._second_chance.follow(state, served, audit=audit)
        old, new = differing(self._resolutions, state.resolutions)
        self._resolutions = state.resolutions
        before = {key: self._shortcuts.pop(key) for key in old if key in self._shortcuts}
        after = {key: found for key, resolution in new.items() if (found := _shortcuts(resolution))}
        self._shortcuts |= after
        if before != after or (audit and (self._vips or self._shortcuts)):
            wanted = self._vips.union(one.vip for found in self._shortcuts.values() for one in found)
            self._vips = wanted.intersection(key.address for key in served)
            self._is_audit_due |= audit
            self._changed.set()

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_open)
            nursery.start_soon(self._second_chance.run)

    async def _keep_open(self) -> None:
        waits: Iterator[float] = iter(())
        while True:
            with trio.move_on_after(next(waits, inf)):
                await self._changed.wait()
                self._changed, waits = trio.Event(), iter(_RETRY_SECONDS)
            containers = {one.container for found in self._shortcuts.values() for one in found if one.has_weight}
            audit, self._is_audit_due = self._is_audit_due, False
            if await trio.to_thread.run_sync(self._open, self._vips, containers, audit):
                waits = iter(())

    def _open(self, vips: frozenset[str], containers: set[str], audit: bool) -> bool:
        """Return whether all is done."""
        problems, unknown = [], frozenset[str]()
        try:
            unknown = set_hairpin(containers)
        except HostSetupError as error:
            problems.append(str(error))
        for version in (4, 6):
            wanted = frozenset(vip for vip in vips if family_of(vip) == version)
            if wanted != self._written.get(version, frozenset()) or (audit and wanted):
                try:
                    accept_replies(wanted, version)
                    self._written[version] = wanted
                except HostSetupError as error:
                    self._written.pop(version, None)
                    problems.append(str(error))
        self._problems = problems
        return not (problems or unknown)

    async def caught_up(self) -> None:
        await self._second_chance.caught_up()

    def status(self) -> Sequence[StepStatus]:
        return [*self._second_chance.status(), *(StepStatus(STEP, ok=False, reason=problem) for problem in self._problems)]

    def metrics(self) -> Mapping[str, float]:
        return self._second_chance.metrics()
