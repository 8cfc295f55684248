"""Gives the VIPs of ``minuteman vips apply`` their further ports (:mod:`pyminuteman.ipvs.port_groups`). Calls block."""

from collections.abc import Container

from pyminuteman.cli import exit_codes
from pyminuteman.cli.terminal import err
from pyminuteman.cli.vips.ownership import STATE_DIRECTORY
from pyminuteman.controller.kernel.twins import Twins
from pyminuteman.host.connections.tracked_connections import TrackingBackend
from pyminuteman.host.filter.found import FoundRules
from pyminuteman.ipvs import Scope, ServiceKey, Snapshot, TableBackend
from pyminuteman.ipvs.port_groups import groups_in
from pyminuteman.vips.table.desired import DesiredState


def follow_twins(backend: TableBackend) -> Twins:
    """The twins of a table. Its backend then counts their connections. A double has none."""
    twins = Twins()
    if isinstance(backend, TrackingBackend):
        twins.backend, backend.known = backend, lambda: twins.groups
    return twins


class MorePorts:
    """Those of a single run. ``table`` is the kernel's table before it."""

    def __init__(self, backend: TableBackend, table: Snapshot, state: DesiredState, netns: str | None) -> None:
        self._twins, self._netns = follow_twins(backend), netns
        self._twins.groups = groups_in(table)
        self._twins.follow((), state.resolutions.values())
        self._is_needed = bool(self._twins.groups) or any(resolution.twins for resolution in state.resolutions.values())

    def write(self, scope: Scope, desired: Container[ServiceKey]) -> int:
        """Follow the services that were just written. Return the exit code."""
        backend = self._twins.backend
        if backend is None or not self._is_needed:
            return exit_codes.OK
        self._twins.write(backend.read(), scope.__contains__, desired, is_fresh=True)
        rules = FoundRules(self._netns, STATE_DIRECTORY)
        rules.restore(())
        problems = list(filter(None, (*self._twins.problems, rules.write_marks())))
        err([f"warning: {problem}" for problem in problems])
        return exit_codes.PARTIAL if problems else exit_codes.OK
