"""Tells the status and the event log about faults of this host that harm clients, checks and probes."""

from collections.abc import Iterator
from itertools import cycle
from typing import Final, NoReturn

from pyminuteman._util.ticks import wait_for_tick
from pyminuteman.controller.event_log import EventLog
from pyminuteman.health.faults.host_faults import CONNTRACK, NEIGHBOURS_IPV4, NEIGHBOURS_IPV6, Fault
from pyminuteman.health.faults.this_host import full_table, present_faults

_POLL_SECONDS: Final = 1.0
_POLLS_PER_READING: Final = 3
"""While nothing is wrong, the kernel's tables are read only this often."""


def host_fault_problems() -> Iterator[tuple[str, str]]:
    """The present faults, as problems of the status."""
    for fault in present_faults():
        yield "host", _text(fault)


async def watch_host_faults(events: EventLog) -> NoReturn:
    """Emit an event when a fault begins and when it ends, until cancelled."""
    reported: list[Fault] = []
    is_reading_due = cycle(number == 0 for number in range(_POLLS_PER_READING))
    while True:
        await wait_for_tick(_POLL_SECONDS)
        if next(is_reading_due) or reported:
            full_table(_POLL_SECONDS)  # a table may lose the packets of clients while no check fails
        before, reported = reported, present_faults()
        for fault in reported:
            if fault not in before:
                events.emit("host", _text(fault))
        for fault in before:
            if fault not in reported:
                events.emit("host", f"this fault has ended: {fault.what}")


def _text(fault: Fault) -> str:
    effect = "Checks and probes that fail for this reason do not count, so a dead backend may stay in use"
    if fault in {CONNTRACK, NEIGHBOURS_IPV4, NEIGHBOURS_IPV6}:
        effect = f"New connections of clients can fail. {effect}"
    return f"{fault.what}. {effect}. {fault.fix}"
