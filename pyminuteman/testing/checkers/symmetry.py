"""Once quiet, links are symmetric: two nodes are in each other's active view, or neither is."""

from collections.abc import Iterator

from pyminuteman.testing.checkers.checker import Checker


class LinksSymmetric(Checker):
    """Compares the active views of all running nodes."""

    def unsettled(self) -> Iterator[str]:
        self.judged += 1
        links = self.world.truth.links()
        for node, others in links.items():
            for other in sorted(others):
                if other not in links:
                    yield f"{self.world.name_of(node)} has a link to {self.world.name_of(other)}, which does not run"
                elif node not in links[other]:
                    yield f"{self.world.name_of(node)} has a link to {self.world.name_of(other)}, which has none to it"
