"""The events about VIPs, without a running node."""

from collections.abc import Callable, Iterator

from pyminuteman.controller.event_log import EventMessage
from pyminuteman.controller.events.vip_messages import BackendChange, VIPReports
from pyminuteman.vips.table.desired import DesiredState


def vip_events(
    before: DesiredState, after: DesiredState, defer: Callable[[BackendChange], bool] = lambda _change: False
) -> Iterator[EventMessage]:
    """The events for the differences between two states, without what only a running node knows.

    Each change of a backend is offered to ``defer`` first. If that takes it and returns true, no event is built here.
    """
    for report in VIPReports().follow(before, after, 0.0, str):
        if report.change is None or not defer(report.change):
            text, data = report.describe()
            yield report.kind, text, dict(data)
