"""Members that an operator has declared dead for good. Pure.

Each is a register ``forgotten/ID`` in the store, which holds the time. On every node, such a member is not listed, its
addresses belong to nobody, and its claims are void. A member that is alive is never forgotten, and its return removes the
register.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.kv.operations import Assign, Remove, SharedKey, SharedValue
from pyminuteman.kv.store import Store

PREFIX: Final = "forgotten/"
_KEPT_SECONDS: Final = 30 * 86_400
"""By then the membership has forgotten it by itself, even with its longest setting."""


def read_forgotten(shared: Mapping[SharedKey, SharedValue]) -> frozenset[NodeId]:
    """The members that these values name. Never raises, whatever other nodes wrote."""
    nodes = set()
    for key in shared:
        with suppress(ValueError):
            nodes.add(NodeId.parse(key.name.removeprefix(PREFIX)))
    return frozenset(nodes)


async def forget(store: Store, node: NodeId, *, at: float) -> None:
    """Forget a member, and remove registers that are no longer needed. ``at`` is in seconds of the epoch."""
    await store.update(SharedKey.register(f"{PREFIX}{node}"), Assign(int(at).to_bytes(8)))
    for key, value in store.shared(PREFIX).items():
        if not isinstance(value, bytes) or int.from_bytes(value) < at - _KEPT_SECONDS:
            await store.update(key, Remove())


async def remember(store: Store, node: NodeId) -> None:
    """Undo :func:`forget`."""
    await store.update(SharedKey.register(f"{PREFIX}{node}"), Remove())
