"""The orders and confirmations that a sync takes into account. Pure.

:mod:`pyminuteman.controller.operators.removals` writes them to the store. This part needs none, and so ``vips apply`` loads
none.
"""

import struct
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from pyminuteman._util.strings import parse_digits
from pyminuteman.addresses import NodeId
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.planning.shrinkage import NO_FORMER_SIZES, FormerSizes
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.table.desired import DesiredState


class Author(NamedTuple):
    """The node and the source that define a VIP."""

    node: str
    source: str


class Intentions(NamedTuple):
    """What a node knows of who wants what. It is immutable, because a sync reads it in a thread.

    Attributes:
        authors: Those of the present VIPs.
        written: Each node's entry ``written-sources``.
        refused: The services that the policy refuses in whole or in part, with their authors. None stands for any.
        confirmations: Those that were given on other nodes, by name. None until the store has been read.
        former_sizes: Those of the services whose hold the next sync takes over.
    """

    authors: Mapping[VIPKey, Author] = MappingProxyType({})
    written: Mapping[NodeId, bytes] = MappingProxyType({})
    refused: frozenset[tuple[Author, ServiceKey | None]] = frozenset()
    confirmations: Mapping[str, bytes] | None = None
    former_sizes: FormerSizes = NO_FORMER_SIZES

    def giving_orders(self) -> set[Author]:
        return {Author(str(node), source) for node, entry in self.written.items() for source in lines_of(entry)}


NO_INTENTIONS: Final = Intentions()


class HeldElsewhere(NamedTuple):
    """The removals that other nodes hold back.

    Attributes:
        identity: A digest of ``sizes``, so that an operator confirms exactly what was shown.
        losses: What each of those nodes would lose, in words.
        sizes: How many backends each service would have left.
    """

    identity: str
    losses: Mapping[NodeId, str]
    sizes: Mapping[ServiceKey, int]


def lines_of(entry: bytes) -> list[str]:
    """The lines of an entry or a register, whatever another node wrote."""
    return entry.decode(errors="replace").splitlines()


def listed_backends(state: DesiredState) -> dict[ServiceKey, int]:
    """To how many backends the sources give a weight. Unlike the kernel's rows, this is the same on every host."""
    return {
        service.key: sum(backend.weight > 0 for backend in resolution.vip.backends)
        for resolution in state.without_held().resolutions.values()
        for service, _ in resolution.services
    }


def read_sizes(confirmation: bytes) -> dict[ServiceKey, int]:
    """To how many backends it lets each service shrink. Never raises, whatever another node wrote."""
    sizes = {}
    for line in lines_of(confirmation):
        service, _, digits = line.partition(" ")
        size = parse_digits(digits)
        key = _service_key(service)
        if key is not None and size is not None:
            sizes[key] = size
    return sizes


def _service_key(text: str) -> ServiceKey | None:
    try:
        key = ServiceKey.from_packed(bytes.fromhex(text))
        return ServiceKey(key.protocol, key.address, key.port)  # from_packed trusts its input
    except ValueError, KeyError, struct.error:
        return None
