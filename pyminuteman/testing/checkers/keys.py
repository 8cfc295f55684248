"""Key rotation loses nothing: every node can open what it receives, and knows which keys the others hold."""

from collections.abc import Iterator

from pyminuteman.testing.checkers.checker import Checker

_LOSS = ("unknown_key", "forged")


class KeysRotate(Checker):
    """Checks keyring rejections and the key ids in records. Applies only to sealed runs."""

    def unsettled(self) -> Iterator[str]:
        for community in self.world.truth.communities():
            held = {process.id: process.ring.key_ids for process in community if process.ring is not None}
            for process in community:
                for node, member in process.node.members().items():
                    if node in held and member.record.keys != held[node]:
                        yield f"{process.name} does not know which keys {self.world.name_of(node)} holds"

    def concluded(self) -> Iterator[str]:
        for host in self.world.hosts:
            for life in host.lives:
                if life.ring is None:
                    continue
                self.judged += life.ring.counters["opened"]
                for reason in _LOSS:
                    if life.ring.counters[reason]:
                        yield f"{life.name} refused {life.ring.counters[reason]} times: {reason}"
