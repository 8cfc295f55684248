"""Finds the backends that need a grade because their host is suspected, and keeps those grades between decisions. Pure.

These are the backends of UDP VIPs, and those whose clients belong to them. After the loss of a rack there may be thousands, and
a change of one VIP must not grade them all again.
"""

from collections.abc import Collection

from pyminuteman.controller.backends.decision import HostDecision
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.choosing.choice import are_interchangeable
from pyminuteman.vips.choosing.standing import Standings
from pyminuteman.vips.model import VIP, BackendKey, VIPKey
from pyminuteman.vips.resolution import Adjustments
from pyminuteman.vips.table.desired import DesiredTable


class Suspects:
    """Those backends of one table.

    Attributes:
        backends: By VIP, as of the last :meth:`follow`.
        grades: Set by the caller for the VIPs in which only hosts are in trouble. :meth:`follow` drops the outdated ones.
    """

    def __init__(self, table: DesiredTable) -> None:
        self.backends: dict[VIPKey, set[BackendKey]] = {}
        self.grades: dict[VIPKey, Standings] = {}
        self._table = table
        self._changed = table.watch()
        self._inputs: object = None

    def follow(self, hosts: HostDecision, operator: Adjustments) -> None:
        """Call this after each decision on hosts."""
        inputs = hosts.reach, hosts.silent, hosts.away, operator
        if inputs != self._inputs:
            self._find_all(hosts.graded)
        elif graded := set(hosts.graded):
            for key in self._changed:
                self._find_in(key, graded)
        self._inputs = inputs
        self._changed.clear()

    def _find_all(self, hosts: Collection[str]) -> None:
        self.backends, self.grades = {}, {}
        for address in hosts:
            for vip, backend in self._table.backends_on(address):
                if _needs_grades(vip):
                    self.backends.setdefault(vip.key, set()).add(backend.key)

    def _find_in(self, key: VIPKey, hosts: Collection[str]) -> None:
        self.backends.pop(key, None)
        self.grades.pop(key, None)
        vip = self._table.vips.get(key)
        if vip is None or not _needs_grades(vip):
            return
        if found := {backend.key for backend in vip.backends if backend.agent in hosts}:
            self.backends[key] = found


def _needs_grades(vip: VIP) -> bool:
    return vip.key.protocol is Protocol.UDP or not are_interchangeable(vip.settings)
