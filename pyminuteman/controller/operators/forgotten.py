"""Members that an operator has declared dead for good. Pure.

Each is a register ``forgotten/ID`` in the store, which holds the time. On every node, such a member is not listed, its
addresses belong to nobody, and its claims are void. A member that is alive is never forgotten, and its return removes the
register.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.kv.operations import Assign, Remove, SharedKey, SharedValue
from pyminuteman.kv.store import Store

PREFIX: Final = "forgotten/"
_KEPT_SECONDS: Final = 30 * 86_400
"""By then the membership has forgotten it by itself."""
_KEPT_MAX: Final = 1000
"""A tenth of the store's default limit on shared values, however many hosts come and go in that time."""


def nodes_named(keys: Iterable[SharedKey]) -> frozenset[NodeId]:
    """The nodes of keys such as ``forgotten/NODE``. Never raises, whatever other nodes wrote."""
    nodes = set()
    for key in keys:
        with suppress(ValueError):
            nodes.add(NodeId.parse(key.name.partition("/")[2]))
    return frozenset(nodes)


async def forget(store: Store, node: NodeId, *, at: float, is_needed: Callable[[NodeId], bool] = lambda _node: False) -> None:
    """Forget a member, and remove old registers. ``at`` is in seconds of the epoch.

    ``is_needed`` says whether a member's claims would return without its register.
    """
    await store.update(SharedKey.register(f"{PREFIX}{node}"), Assign(int(at).to_bytes(8)))
    newest_first = sorted(store.shared(PREFIX).items(), key=lambda pair: -_time_of(pair[1]))
    for position, (key, value) in enumerate(newest_first):
        if position < _KEPT_MAX and _time_of(value) >= at - _KEPT_SECONDS:
            continue
        if not any(map(is_needed, nodes_named([key]))):
            await store.update(key, Remove())


def _time_of(value: SharedValue) -> int:
    return int.from_bytes(value) if isinstance(value, bytes) else 0


async def remember(store: Store, node: NodeId) -> None:
    """Undo :func:`forget`."""
    await store.update(SharedKey.register(f"{PREFIX}{node}"), Remove())
