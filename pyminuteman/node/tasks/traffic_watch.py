"""Samples the counters of the kernel's services, for the web page's history and to notice services removed by others."""

import logging
import time
from collections.abc import Callable, Collection, Mapping
from itertools import cycle
from typing import Final, NoReturn, Protocol

import trio

from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.ipvs import Counters, IPVSError, ServiceKey
from pyminuteman.ipvs.port_groups import PortGroup, added
from pyminuteman.ipvs.traffic_history import INTERVAL_SECONDS, TrafficHistory

_READINGS_PER_SAMPLE: Final = 2
"""A removed service must be back within the 10 s between two samples, and the repair needs some of that time."""

_log = logging.getLogger("pyminuteman.daemon")


class CountersReader(Protocol):
    """A reader of counters, such as :class:`pyminuteman.ipvs.netlink.NetlinkBackend`. Used by one thread at a time."""

    def counters(self) -> Mapping[ServiceKey, Counters]: ...


def _with_twins(counters: Mapping[ServiceKey, Counters], groups: Collection[PortGroup]) -> Mapping[ServiceKey, Counters]:
    if not groups:
        return counters
    merged = dict(counters)
    for group in groups:
        merged[group.key] = added(merged.get(group.key, Counters()), merged.pop(group.twin, Counters()))
    return merged


async def watch_traffic(
    reader: CountersReader,
    history: TrafficHistory,
    table: Reconciler,
    *,
    clock: Callable[[], float] = time.time,  # noqa: TID251 - shown to people
) -> NoReturn:
    """Sample counters until cancelled. A failed reading leaves a gap."""
    is_sample_due = cycle(number == 0 for number in range(_READINGS_PER_SAMPLE))
    while True:
        began, served, is_sample = trio.current_time(), table.served, next(is_sample_due)
        try:
            counters = await trio.to_thread.run_sync(reader.counters)
        except IPVSError as error:
            _log.debug("traffic counters cannot be read: %s", error)
        else:
            if is_sample:
                history.add(_with_twins(counters, table.groups), clock())
            table.compare(counters.keys(), served)
        await trio.sleep_until(began + INTERVAL_SECONDS / _READINGS_PER_SAMPLE)
