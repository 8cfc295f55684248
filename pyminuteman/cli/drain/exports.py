"""Which exported addresses the drain of a node withdraws, and whether another node announces them."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonError
from pyminuteman.cli.daemon_api import ask


class Withdrawals(NamedTuple):
    """The addresses that another node goes on announcing, and those for which no such node is known."""

    shared: Sequence[str] = ()
    last: Sequence[str] = ()

    def notes(self) -> list[str]:
        """The line that needs no confirmation."""
        if not self.shared:
            return []
        return [f"it withdraws {', '.join(self.shared)}, which another node announces too. Open connections may break"]

    def effects(self) -> list[str]:
        """The line that an operator must confirm. A node of 0.11.0 or another cluster does not say what it announces."""
        if not self.last:
            return []
        return [f"it withdraws {', '.join(self.last)}, which no other node is known to announce. Outside clients may all fail"]


def ask_withdrawals(client: DaemonClient, node: str) -> Withdrawals:
    """Those of a drain of the node with this id."""

    def view(answer: Any) -> Withdrawals:
        own = next((_drainable(member) for member in answer["members"] if member["id"] == node), ())
        others = _announced(answer["members"], node)
        return Withdrawals(
            [address for address in own if address in others], [address for address in own if address not in others]
        )

    return ask(client, "/v1/members", view)[1]


def late_warnings(client: DaemonClient, withdrawals: Withdrawals, node: str) -> list[str]:
    """After a drain, the warning if the nodes that were to keep an address have been drained at the same time."""
    if not withdrawals.shared:
        return []
    try:
        _, others = ask(client, "/v1/members", lambda answer: _announced(answer["members"], node))
    except DaemonError as error:  # the drain is in effect, so this must not fail the command
        return [f"cannot tell whether another node still announces {', '.join(withdrawals.shared)}: {error}"]
    lost = [address for address in withdrawals.shared if address not in others]
    if not lost:
        return []
    return [f"no other node is known to announce {', '.join(lost)} any more. To undo this, run: minuteman undrain node {node}"]


def _announced(members: Collection[Mapping[str, Any]], without: str) -> set[str]:
    announced: set[str] = set()
    for member in members:
        if member["id"] == without:
            continue
        if member["status"] != "alive":
            continue  # its host may have died with its entries
        going = _drainable(member) if member["drained"] else ()
        announced.update(address for address in member.get("exports", ()) if address not in going)
    return announced


def _drainable(member: Mapping[str, Any]) -> Sequence[str]:
    addresses: Sequence[str] = member.get("drainable_exports", ())  # a daemon of 0.11.0 has neither list
    return addresses
