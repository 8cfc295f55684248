"""How nodes tell each other that a removal is meant, so that none of them holds it back. Pure.

1. What an operator removes from a file or a pushed document is an *order*. Each node lists such sources in its entry
   ``written-sources``. That entry vanishes with the node's claims, so a store that has lost them gives no order.
2. A *confirmation* is a register ``confirmed/NODE/TIME/PART``. It says how many backends each service had left.

:mod:`pyminuteman.controller.kernel.consent` applies both to a kernel's table.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.ipvs import ServiceKey
from pyminuteman.kv.operations import Assign, Remove, SharedKey, SharedValue
from pyminuteman.kv.store import Store
from pyminuteman.strings import parse_digits
from pyminuteman.vips.desired import DesiredState
from pyminuteman.vips.model import VIPKey

WRITTEN: Final = "written-sources"
CONFIRMED: Final = "confirmed/"
_KEPT_SECONDS: Final = 30 * 86_400
"""A host that was away for longer, without a reboot, needs a confirmation of its own."""
_SERVICES_IN_A_PART: Final = 500
"""About half of the store's default limit on a shared value."""


class Author(NamedTuple):
    """The node and the source that define a VIP."""

    node: str
    source: str


class Intentions(NamedTuple):
    """What a node knows of who wants what. It is immutable, because a sync reads it in a thread.

    Attributes:
        authors: Those of the present VIPs.
        written: Each node's entry ``written-sources``.
        refused: The services that the policy refuses in whole or in part, with their authors.
        confirmations: Those that were given on other nodes, by name. None until the store has been read.
    """

    authors: Mapping[VIPKey, Author] = MappingProxyType({})
    written: Mapping[NodeId, bytes] = MappingProxyType({})
    refused: frozenset[tuple[Author, ServiceKey]] = frozenset()
    confirmations: Mapping[str, bytes] | None = None

    def giving_orders(self) -> set[Author]:
        return {Author(str(node), source) for node, entry in self.written.items() for source in _lines_of(entry)}


NO_INTENTIONS: Final = Intentions()


def written_entry(sources: Iterable[SourceSnapshot], before: bytes) -> dict[str, bytes]:
    """This node's entry, if it needs one. ``before`` is its last value, which may be from before a restart."""
    names = []
    for source in sources:
        is_read = source.state is not None and None not in source.state.unknown
        # An unread source says nothing. But if the store still has our entry, it also has the claims that stand in for it.
        if source.gives_orders and (is_read or source.name in _lines_of(before)):
            names.append(source.name)
    return {WRITTEN: "\n".join(names).encode()} if names else {}


def _lines_of(entry: bytes) -> list[str]:
    return entry.decode(errors="replace").splitlines()


def listed_backends(state: DesiredState) -> dict[ServiceKey, int]:
    """To how many backends the sources give a weight. Unlike the kernel's rows, this is the same on every host."""
    return {
        service.key: sum(backend.weight > 0 for backend in resolution.vip.backends)
        for resolution in state.resolutions.values()
        for service, _ in resolution.services
    }


async def confirm(store: Store, services: Iterable[ServiceKey], state: DesiredState, *, at: float) -> None:
    """Let these services shrink to their size in ``state`` on all other nodes. ``at`` is in seconds of the epoch."""
    listed = listed_backends(state)
    lines = [f"{key.packed.hex()} {listed.get(key, 0)}" for key in services]
    for first in range(0, len(lines), _SERVICES_IN_A_PART):
        part = "\n".join(lines[first : first + _SERVICES_IN_A_PART])
        await store.update(SharedKey.register(f"{CONFIRMED}{store.me}/{int(at * 1000)}/{first}"), Assign(part.encode()))
    for key in store.shared(CONFIRMED):
        milliseconds = parse_digits(key.name.split("/")[-2]) or 0
        if milliseconds / 1000 < at - _KEPT_SECONDS:
            await store.update(key, Remove())


def read_confirmations(shared: Mapping[SharedKey, SharedValue], me: NodeId) -> dict[str, bytes]:
    """Those of other nodes. On this one, the operator has chosen which of its network namespaces to confirm."""
    own = f"{CONFIRMED}{me}/"
    return {key.name: value for key, value in shared.items() if isinstance(value, bytes) and not key.name.startswith(own)}


def confirmed_sizes(confirmation: bytes, services: Iterable[ServiceKey]) -> dict[ServiceKey, int]:
    """To how many backends it lets each of these services shrink. Never raises, whatever another node wrote."""
    by_text = {key.packed.hex(): key for key in services}
    sizes = {}
    for line in _lines_of(confirmation):
        service, _, digits = line.partition(" ")
        size = parse_digits(digits)
        if service in by_text and size is not None:
            sizes[by_text[service]] = size
    return sizes
