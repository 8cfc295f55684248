"""Keeps the way back open for the containers that this host reaches at their own address.

It says which VIPs need a rule in Docker's chain (:mod:`pyminuteman.host.filter.containers`), which the rules keeper then
writes. It sets hairpin mode (:mod:`pyminuteman.host.hairpin`) itself. A host without such backends is not touched.
"""

from collections.abc import Callable, Iterator, Mapping
from math import inf
from typing import Final, NamedTuple

import trio

from pyminuteman.controller.kernel.problems import Problems
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.containers import STEP, ReplyRules
from pyminuteman.host.findings import StepStatus
from pyminuteman.host.hairpin import set_hairpin
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.choosing.places import place_inside
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.desired import DesiredState
from pyminuteman.vips.table.sorted_map import differing

_RETRY_SECONDS: Final = (0.05, 0.5, 2.0, 6.0)
"""The last wait outlasts a stale neighbour entry (delay_first_probe_time). After it, the next audit tries again."""


class _Shortcut(NamedTuple):
    vip: str
    container: str
    backend: BackendKey
    has_weight: bool
    """A restarted container may have its old addresses and a new bridge port. Only its weight shows that."""


def _shortcuts(resolution: Resolution, own_addresses: frozenset[str]) -> frozenset[_Shortcut]:
    mapped = {inside: backend.key for backend in resolution.vip.backends if (inside := place_inside(backend, own_addresses))}
    return frozenset(
        _Shortcut(service.key.address, row.address, mapped[endpoint], row.weight > 0)
        for service, rows in (resolution.services if mapped else ())
        for row in rows
        if (endpoint := BackendKey(row.address, row.port)) in mapped
    )


class Shortcuts:
    """Follows the reconciler of the host's own namespace. ``write_rules`` asks for ``rules`` to be checked and written.

    Without ``for_containers``, it asks for nothing on behalf of containers, and ``rules`` serves only outside clients.
    """

    def __init__(self, rules: ReplyRules, write_rules: Callable[[], object], *, for_containers: bool = True) -> None:
        self._for_containers = for_containers
        self._rules, self._write_rules = rules, write_rules
        self._resolutions: Mapping[VIPKey, Resolution] = {}
        self._served: frozenset[ServiceKey] | None = None
        self._shortcuts: dict[VIPKey, frozenset[_Shortcut]] = {}
        self._changed = trio.Event()
        self._problems = Problems()

    def follow(
        self, state: DesiredState, served: frozenset[ServiceKey], *, audit: bool, borrowed: frozenset[str] = frozenset()
    ) -> None:
        """Note a state that the kernel and the host have. ``audit`` also repairs what other programs have changed."""
        resolutions = state.resolutions if self._for_containers else self._resolutions
        old, new = differing(self._resolutions, resolutions)
        self._resolutions = resolutions
        before = {key: self._shortcuts.pop(key) for key in old if key in self._shortcuts}
        after = {key: found for key, resolution in new.items() if (found := _shortcuts(resolution, state.own_addresses))}
        self._shortcuts |= after
        if before != after or (audit and self._shortcuts):
            self._changed.set()
        if audit or served is not self._served or _vips(before) != _vips(after):
            self._served = served
            self._rules.want(_vips(self._shortcuts), served, borrowed)
            self._write_rules()

    def status(self) -> list[StepStatus]:
        return self._problems.status()

    async def run(self) -> None:
        """Set hairpin mode, until cancelled."""
        waits: Iterator[float] = iter(())
        while True:
            with trio.move_on_after(next(waits, inf)):
                await self._changed.wait()
                self._changed, waits = trio.Event(), iter(_RETRY_SECONDS)
            containers = {shortcut.container for found in self._shortcuts.values() for shortcut in found if shortcut.has_weight}
            try:
                unknown = await trio.to_thread.run_sync(set_hairpin, containers)
            except HostSetupError as error:
                self._problems.note(STEP, error)
                continue
            self._problems.clear(STEP)
            if not unknown:
                waits = iter(())


def _vips(shortcuts: Mapping[VIPKey, frozenset[_Shortcut]]) -> frozenset[str]:
    return frozenset(shortcut.vip for found in shortcuts.values() for shortcut in found)
