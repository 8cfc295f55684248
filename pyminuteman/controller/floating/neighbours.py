"""The other nodes on this host's LANs, their numbers, and whether their hosts send replies back. Pure.

1. A neighbour is known for as long as it is a member, because its rules outlast its daemon and its entries.
2. It keeps its number, which the marks of open connections have. If none is left, a holder takes that of a standby.
3. One answer to a probe proves its way back. That counts until :data:`MISSES_MAX` rounds in a row get none.
"""

from collections.abc import Collection, Container, Iterable
from typing import Final

from pyminuteman.controller.floating.peers import Peer
from pyminuteman.host.way_back.plan import NUMBERS, Neighbour, version_of
from pyminuteman.vips.choosing.client_addresses import WayBack

MISSES_MAX: Final = 4
"""They take about two seconds, in which a daemon restores the rules that a firewall has flushed."""
_SILENT: Final = (
    "its host does not answer the probes for the way back. Start its daemon, and let the switch pass foreign source addresses"
)

type _Key = tuple[str, str]
"""A LAN and a node."""


class Neighbours:
    """It begins with those of the last run, and with the addresses whose way back worked then."""

    def __init__(self, known: Iterable[Neighbour] = (), returning: Container[str] = ()) -> None:
        self._known: dict[_Key, Neighbour] = {(neighbour.lan, neighbour.node): neighbour for neighbour in known}
        self._misses: dict[_Key, int] = {}
        """Only those whose way back works are here."""
        for key, neighbour in self._known.items():
            if any(address in returning for address in neighbour.offer.addresses):
                self._misses[key] = 0

    def all(self) -> tuple[Neighbour, ...]:
        return tuple(sorted(self._known.values()))

    def on(self, lan: str, *, only_doubtful: bool = False) -> list[Neighbour]:
        """With ``only_doubtful``, those are left out that have answered the last round."""
        known = (neighbour for key, neighbour in self._known.items() if not only_doubtful or self._misses.get(key) != 0)
        return [neighbour for neighbour in known if neighbour.lan == lan]

    @property
    def are_in_doubt(self) -> bool:
        return any(self._misses.values())

    def follow(self, lan: str, running: Iterable[Peer]) -> None:
        """Take what the nodes on a LAN say of themselves."""
        for peer in running:
            if (offer := peer.role.offer) is None:
                continue
            key = lan, str(peer.id)
            for other in self.on(lan):  # a host that was installed again is another node
                if other.node != key[1] and other.offer.macs[0] == offer.macs[0]:
                    self._drop((lan, other.node))
            number = self._known[key].number if key in self._known else 0
            self._known[key] = Neighbour(*key, offer, number or self._number_for(lan, is_holder=peer.role.holds))

    def keep_only(self, lans: Container[str], members: Container[str]) -> None:
        for lan, node in list(self._known):
            if lan not in lans or node not in members:
                self._drop((lan, node))

    def _drop(self, key: _Key) -> None:
        del self._known[key]
        self._misses.pop(key, None)

    def _number_for(self, lan: str, *, is_holder: bool) -> int:
        taken = {other.number: other for other in self._known.values() if other.version == version_of(lan)}
        free = next((number for number in NUMBERS if number not in taken), 0)
        standbys = [other for other in self.on(lan) if other.number]
        if free or not is_holder or not standbys:
            return free
        self._known[lan, standbys[0].node] = standbys[0]._replace(number=0)
        return standbys[0].number

    def note_round(self, probed: Iterable[Neighbour], answered: Collection[bytes]) -> None:
        """Take the MAC addresses that have answered a round of probes."""
        for neighbour in probed:
            key = neighbour.lan, neighbour.node
            misses = 0 if neighbour.offer.macs[0] in answered else self._misses.get(key, MISSES_MAX) + 1
            self._misses[key] = misses
            if misses >= MISSES_MAX or key not in self._known:
                del self._misses[key]

    def ways_back(self, lan: str) -> dict[str, WayBack]:
        """By the neighbours' addresses."""
        ways: dict[str, WayBack] = {}
        for _, node, offer, _ in self.on(lan):
            obstacle = "" if (lan, node) in self._misses else offer.obstacle or _SILENT
            ways |= {address: WayBack(obstacle, address in offer.sources) for address in offer.addresses}
        return ways
