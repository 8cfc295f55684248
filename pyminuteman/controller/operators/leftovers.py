"""Removes the shared values of nodes that are gone, since the store has room for only so many. Pure.

1. A node that has left or is forgotten loses its drain, and the registers that it has written about itself.
2. So does a node that is replaced, but its drain passes to the node in its place: the operator has drained the host.
3. A node that is merely dead keeps its drain, because it may come back. :func:`surplus_drains` is the limit of that.
4. One that has left keeps it while a VIP lists a backend on its host. The register ``left-drained/NODE`` marks such a drain,
   because nodes that start later do not know who has left.

Writes raise :class:`~pyminuteman.kv.errors.StoreError`, and can be repeated.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.operators.drain_reports import OVERFLOW
from pyminuteman.controller.operators.overrides import Override, drain_key
from pyminuteman.kv.operations import Assign, Remove, SharedKey
from pyminuteman.kv.store import Store

PUSHED: Final = "pushed/"
"""The prefix of the registers ``pushed/NODE/SOURCE``."""
LEFT_DRAINED: Final = "left-drained/"
TABLE_GONE: Final = "table-gone/"
"""Written when a host shuts down or empties its table on exit, so that no drain waits for it. Its next start removes it."""
RETIRED_KEPT: Final = 256
REPAIR_SECONDS: Final = 90 * 86_400.0


def table_gone_key(node: NodeId) -> SharedKey:
    """The register that says that a node's run has left no VIP in its kernel. The value is the epoch of that run."""
    return SharedKey.register(f"{TABLE_GONE}{node}")


def left_key(node: NodeId) -> SharedKey:
    """The register that says that a drained node has left."""
    return SharedKey.register(f"{LEFT_DRAINED}{node}")


def surplus_drains(retired: Mapping[NodeId, Override], wall: float) -> list[NodeId]:
    """Of the drains of long dead hosts, those that are neither among the newest nor young enough to be for a repair."""
    oldest = sorted(retired, key=lambda node: retired[node].at)[:-RETIRED_KEPT]
    return [node for node in oldest if wall - retired[node].at >= REPAIR_SECONDS]


async def remove_notes(store: Store, is_gone: Callable[[NodeId], bool]) -> None:
    """Remove the registers that nodes have written about themselves, if those nodes are gone."""
    for key in (*store.shared(PUSHED), *store.shared(TABLE_GONE), *store.shared(OVERFLOW)):
        node = None
        with suppress(ValueError):  # a program may use the same prefix
            node = NodeId.parse(key.name.split("/")[1])
        if node is not None and is_gone(node):
            await store.update(key, Remove())


async def remove_drain(store: Store, node: NodeId, *, successor: NodeId | None = None) -> None:
    """Remove a node's drain or its undo record. A successor inherits it, unless an operator has decided on that one since."""
    value = store.read(drain_key(node))
    if not isinstance(value, bytes):
        return
    if successor is not None and store.read(drain_key(successor)) is None:
        await store.update(drain_key(successor), Assign(value))
    await store.update(drain_key(node), Remove())
