"""Samples the rates of the kernel's services, for the web page's history and to notice services removed by others."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NoReturn, Protocol

import trio

from pyminuteman.ipvs import IPVSError, Rates, ServiceKey
from pyminuteman.ipvs.traffic_history import INTERVAL_SECONDS, TrafficHistory

_PAUSE_FACTOR: Final = 500
"""Pause after a reading, as a multiple of its duration: a large table costs at most 0.2 % of a core."""

_log = logging.getLogger("pyminuteman.daemon")


class RatesReader(Protocol):
    """A reader of rates, such as :class:`pyminuteman.ipvs.netlink.NetlinkBackend`. Used by one thread at a time."""

    def rates(self) -> Mapping[ServiceKey, Rates]: ...


class Table(Protocol):
    """The part of :class:`pyminuteman.controller.kernel.reconciler.Reconciler` that is used here."""

    served: frozenset[ServiceKey]

    def compare(self, there: AbstractSet[ServiceKey], served: frozenset[ServiceKey]) -> None: ...


async def watch_traffic(
    reader: RatesReader,
    history: TrafficHistory,
    table: Table,
    *,
    clock: Callable[[], float] = time.time,  # noqa: TID251 - shown to people
) -> NoReturn:
    """Sample rates until cancelled. A failed reading leaves a gap."""
    while True:
        began, served = trio.current_time(), table.served
        try:
            rates = await trio.to_thread.run_sync(reader.rates)
        except IPVSError as error:
            _log.debug("traffic rates cannot be read: %s", error)
        else:
            history.add(rates, clock())
            table.compare(rates.keys(), served)
        await trio.sleep(max(INTERVAL_SECONDS, _PAUSE_FACTOR * (trio.current_time() - began)))
