"""Tells the cluster which sources operators write. By default only those may claim addresses.

A claim carries no more than the name of its source, and a node need not have that source in its own configuration.

1. The flag ``operator-source/NAME`` says that operators write that source. It is a shared value, which outlives its writer as
   the writer's claims do. It also outlives the source, which another node may still have.
2. A node that reads a source which others can write, such as Docker, has the own entry ``label-source/NAME``. That overrules
   the flag, so a name that is stale, or is used for both kinds, gives labels no rights.
3. A dead node's claims outlast its entries, so it sets a flag of the same name too, until it no longer has that source.
4. The first flag is removed while it is overruled.
5. Nothing else removes it. So if it is missing, as after etcd was reinstalled, any node that knew it sets it again.
"""

from collections.abc import Callable, Collection
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.kv import Enable, Remove, SharedKey, Store

PREFIX: Final = "operator-source/"
LABELLED: Final = "label-source/"


async def mark_labelled(store: Store, names: Collection[str]) -> None:
    """Record that operators do not write these sources of this node.

    It does not wait for the store to be ready, since a node publishes its claims without that too. Raises StoreError.
    """
    if names:
        await store.change_own({LABELLED + name: b"" for name in names})


async def declare(store: Store, *, written: Collection[str], labelled: Collection[str]) -> None:
    """Set the flags of this node's sources, and remove the marks of those that it no longer has. Raises StoreError."""
    await store.wait_ready()
    for name in marked_here(store).difference(labelled):
        await _set_flag(store, LABELLED + name, is_set=False)  # another node that has such a source sets it again
        await store.delete_own(LABELLED + name)
    for name in labelled:
        await _set_flag(store, LABELLED + name, is_set=True)
    overruled = readers_of_labels(store)
    for name in (*written, *labelled):
        await _set_flag(store, PREFIX + name, is_set=name not in overruled)


async def _set_flag(store: Store, name: str, *, is_set: bool) -> None:
    key = SharedKey.flag(name)
    if bool(store.read(key)) != is_set:
        await store.update(key, Enable() if is_set else Remove())


def _flagged(store: Store, prefix: str) -> set[str]:
    return {key.name.removeprefix(prefix) for key, value in store.shared(prefix).items() if value is True}


def marked_here(store: Store) -> set[str]:
    """The names that this node has marked, perhaps before its restart."""
    return {entry.key.removeprefix(LABELLED) for entry in store.entries(LABELLED) if entry.owner == store.me}


def readers_of_labels(store: Store) -> dict[str, NodeId | None]:
    """The names of the sources that operators do not write, each with a node that says so, or None if that has gone."""
    readers: dict[str, NodeId | None] = dict.fromkeys(_flagged(store, LABELLED))
    return readers | {entry.key.removeprefix(LABELLED): entry.owner for entry in store.entries(LABELLED)}


def trusted(store: Store, before: Collection[str] = ()) -> frozenset[str]:
    """The names of the sources that only operators write. ``before`` is the last result."""
    return frozenset(_flagged(store, PREFIX).union(before) - readers_of_labels(store).keys())


async def follow(store: Store, prefix: str, changed: Callable[[], object]) -> None:
    """Call ``changed`` at once and after each change under a prefix, until cancelled."""
    async with store.watch(prefix) as watch:
        async for _ in watch:
            changed()
