"""Once quiet, the graph of links is connected within each network partition."""

from collections.abc import Iterator

from pyminuteman.testing.checkers.checker import Checker
from pyminuteman.testing.simulation.truth import pieces


class GraphConnected(Checker):
    """Counts the connected components in each partition."""

    def unsettled(self) -> Iterator[str]:
        self.judged += 1
        links = self.world.truth.links()
        for community in self.world.truth.communities():
            components = pieces([process.id for process in community], links)
            if len(components) > 1:
                yield f"the graph is in {len(components)} pieces: {' | '.join(map(self.names, components))}"
