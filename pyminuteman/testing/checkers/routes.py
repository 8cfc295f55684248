"""Once quiet, every node has a route to every other, each step of which is a link that both ends have."""

from collections.abc import Iterator
from itertools import pairwise

from pyminuteman.testing.checkers.checker import Checker

_MAX_NODES = 64
"""Only this many nodes' routes are checked: all would take longer than the run."""


class RoutesHold(Checker):
    """Walks the routes."""

    def unsettled(self) -> Iterator[str]:
        self.judged += 1
        links = self.world.truth.links()
        for community in self.world.truth.communities():
            for process in community[:_MAX_NODES]:
                for other in community[:_MAX_NODES]:
                    if other is process:
                        continue
                    route = process.node.route_to(other.id)
                    if route is None:
                        yield f"{process.name} has no route to {other.name}"
                        continue
                    steps = route if route and route[0] == process.id else (process.id, *route)
                    if steps[-1] != other.id or any(
                        b not in links.get(a, ()) or a not in links.get(b, ()) for a, b in pairwise(steps)
                    ):
                        yield (
                            f"{process.name} has a route to {other.name} that is invalid: "
                            f"{' '.join(map(self.world.name_of, steps))}"
                        )
