"""The keys that each node holds, by their gossiped ids, which are not secret."""

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from pyminuteman.api.client import DaemonClient
from pyminuteman.cli.daemon_api import ask

_AWAY: Final = frozenset({"down", "unheard"})


class Holder(NamedTuple):
    """A node and the keys it last reported.

    Attributes:
        label: The name, plus part of the id if the name is not unique.
        address: The advertised address, without the port.
        keys: Key ids; the first encrypts, all decrypt.
        is_local: Whether this is the node whose daemon answered.
    """

    id: str
    name: str
    label: str
    status: str
    address: str
    keys: tuple[str, ...]
    is_local: bool

    @property
    def uses(self) -> str:
        """The key that it encrypts with; empty in a cluster without keys."""
        return self.keys[0] if self.keys else ""

    @property
    def is_away(self) -> bool:
        """Whether it is unreachable and may return with the same keys."""
        return self.status in _AWAY

    def __str__(self) -> str:
        return f"{self.label} ({self.status})" if self.is_away else self.label


def holders(client: DaemonClient) -> list[Holder]:
    """All nodes, the local one first, including those that have left.

    Raises:
        DaemonError: The daemon does not answer.
    """
    return ask(client, "/v1/members", lambda answer: [_holder(member) for member in answer["members"]])[1]


def _holder(member: dict[str, Any]) -> Holder:
    address = member["endpoint"].rpartition(":")[0].strip("[]")
    return Holder(
        member["id"], member["name"], member["label"], member["status"], address, tuple(member["keys"]), bool(member["me"])
    )


def expected(nodes: Iterable[Holder]) -> list[Holder]:
    """The nodes that have not left. One that has left rereads its key file when it starts again."""
    return [node for node in nodes if node.status != "left"]
