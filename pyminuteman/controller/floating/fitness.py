"""How well a node would serve outside clients, and when a holder hands its addresses to a fitter node. Pure.

Every move breaks the open connections of all VIPs at the addresses. So a holder stays unless the other node is known to do
better.
"""

from dataclasses import dataclass
from typing import Final

from pyminuteman._util.strings import abbreviate

PATIENCE_SECONDS: Final = 2.0
"""How long another node must be fitter before the addresses move. A drain does not wait."""
REST_SECONDS: Final = 60.0
"""How long a node that could not serve a VIP does not take it back for the same reason. Under overload, every holder fails."""


@dataclass(frozen=True, slots=True)
class Fitness:
    """A node's fitness on one LAN.

    Attributes:
        forwards: Whether it passes the replies of backends on other hosts on to clients.
        broken: The services that do not work through it.
        proven: The services that were in doubt, here or on another node, and work through it.
        is_resting: Whether it has lately handed its addresses over because a service did not work.
    """

    forwards: bool = True
    broken: frozenset[str] = frozenset()
    proven: frozenset[str] = frozenset()
    is_drained: bool = False
    is_resting: bool = False

    @property
    def handicap(self) -> int:
        """A number for the order in which standbys take over; the lowest comes first."""
        return 8 * (not self.forwards) + 4 * bool(self.broken) + 2 * self.is_drained + self.is_resting


def why_hand_over(holder: Fitness, standby: Fitness) -> str:
    """Why the holder should leave its addresses to this standby; empty if it should not."""
    if not standby.forwards:
        return ""
    if not holder.forwards:
        return "this host does not forward"
    if not standby.broken <= holder.broken:  # it would break what works
        return ""
    if holder.is_drained and not standby.is_drained:
        return "this node is drained"
    # A standby has no clients, so it may not have noticed that the backends have failed for everybody. It must have tried.
    mended = holder.broken & standby.proven
    if mended and not standby.is_resting:
        return f"{abbreviate(sorted(mended))} does not work through this node, and works through another"
    return ""
