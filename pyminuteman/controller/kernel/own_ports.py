"""IPVS services on this host's own ports, while a source wants them (:attr:`~pyminuteman.sources.base.SourceState.own_ports`).

They have their own desired table, reconciler and ledger, are not published, and affect no VIP, address or packet filter rule.
Leftovers of a killed daemon are removed once all sources can be read.
"""

from collections.abc import Collection
from itertools import chain

import trio

from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable


class OwnPorts:
    """The own-port services of all sources. ``has_leftovers``: an earlier run may have left some in the kernel."""

    def __init__(self, reconciler: Reconciler, *, has_leftovers: bool) -> None:
        self._reconciler = reconciler
        self._table = DesiredTable()
        self._is_left = has_leftovers
        self._begin = trio.Event()

    def want(self, states: Collection[SourceState | None]) -> None:
        """Set the sources' states. While any is None (unknown), leftovers are not removed."""
        vips = tuple(chain.from_iterable(state.own_ports for state in states if state is not None))
        if not (vips or self._is_left or self._begin.is_set()):
            return
        self._table.replace(map(Claim, vips))
        self._table.set_unknown((None,) if None in states else ())
        self._reconciler.want(self._table.refresh(lambda _: Reach.UP))
        self._begin.set()

    async def run(self) -> None:
        """Run until cancelled. The kernel is not touched before there is something to do."""
        await self._begin.wait()
        await self._reconciler.run()
