"""Waits until removed destinations have no connections."""

from collections.abc import Callable, Iterable

from pyminuteman._util.strings import counted
from pyminuteman.cli import exit_codes
from pyminuteman.cli.application import Application
from pyminuteman.cli.terminal import err, status_line
from pyminuteman.ipvs import ApplyReport, Connections, Desired, Destination, IPVSError, IPVSTable, NoSuchService, ServiceKey
from pyminuteman.ipvs.searching.half_open import Statistics

_POLL_SECONDS = 1.0


def connections_of(
    read: Callable[[ServiceKey], Statistics], key: ServiceKey, destination: Destination
) -> tuple[Destination, Connections] | None:
    """The destination as it is now, and its connections; None when it, or its service, is gone."""
    try:
        (service,) = read(key).values()
    except NoSuchService:
        return None
    matches = ((row, stats.connections) for row, stats in service.destinations.items() if row.key == destination.key)
    return next(matches, None)


def wait_until_drained(application: Application, table: IPVSTable, desired: Desired, report: ApplyReport) -> int:
    """Converge until nothing is draining, and return the exit code.

    ``table`` must have a drain policy; ``report`` is the result of its first convergence.
    """
    left = report.draining
    before: set[tuple[ServiceKey, bytes]] = set()
    try:
        with status_line() as update:
            while left:
                now = {(key, destination.key) for key, destination, _ in left}
                longest = max(seconds for _, _, seconds in left)
                count = sum(_count(table, key, destination) for key, destination, _ in left)
                what = f"{counted(len(left), 'destination')}, {counted(count, 'connection')}"
                update(f"draining: {what}, at most {longest:.0f} s to go", now != before)
                before = now
                # Not past the first deadline, or a short drain would last a whole poll.
                application.sleep(max(0.05, min(_POLL_SECONDS, *(seconds for _, _, seconds in left))))
                left = table.converge(desired).draining
    except KeyboardInterrupt:
        err("interrupted; these are still there with weight 0; repeat the command to resume:")
        err(_lines(left))
        return exit_codes.INTERRUPTED
    except IPVSError:
        err("these are still there with weight 0:")
        err(_lines(left))
        raise
    err("drained")
    return exit_codes.OK


def _lines(left: Iterable[tuple[ServiceKey, Destination, float]]) -> list[str]:
    return [f"  {key} -> {destination}" for key, destination, _ in left]


def _count(table: IPVSTable, key: ServiceKey, destination: Destination) -> int:
    current = connections_of(table.statistics, key, destination)
    return current[1].active + current[1].inactive if current else 0
