"""Views stay within their bounds, contain neither duplicates nor the node itself, and never overlap."""

from collections.abc import Iterator

from pyminuteman.membership.effects import Notification, ViewChanged
from pyminuteman.testing.checkers.checker import Checker
from pyminuteman.testing.simulation.process import Process


class ViewsBounded(Checker):
    """Checks both views whenever the active one changes, and at the end."""

    def notified(self, time: float, process: Process, notification: Notification) -> None:
        if isinstance(notification, ViewChanged):
            self._check(time, process)

    def concluded(self) -> Iterator[str]:
        for process in self.world.processes:
            self._check(self.world.now, process)
        yield from self.findings

    def _check(self, time: float, process: Process) -> None:
        self.judged += 1
        config = self.world.config
        active = [peer.id for peer in process.node.active_view]
        passive = [peer.id for peer in process.node.passive_view]
        for name, view, max_size in (
            ("active", active, config.active_view_size),
            ("passive", passive, config.passive_view_size),
        ):
            if len(view) > max_size:
                self.found(time, process, f"has {len(view)} in its {name} view, of {max_size}")
            if len(set(view)) != len(view):
                self.found(time, process, f"has a node twice in its {name} view")
            if process.id in view:
                self.found(time, process, f"has itself in its {name} view")
        if set(active) & set(passive):
            self.found(time, process, f"has {self.names(set(active) & set(passive))} in both views")
