"""Tells the cluster which sources operators write. By default only those may claim addresses.

A claim carries no more than the name of its source, and a node need not have that source in its own configuration.

1. The flag ``operator-source/NAME`` says that operators write that source. It is a shared value, which outlives its writer as
   the writer's claims do. It also outlives the source, which another node may still have.
2. A node that reads a source which others can write, such as Docker, has the own entry ``label-source/NAME``. That overrules
   the flag, so a name that is stale, or is used for both kinds, gives labels no rights.
3. Nodes of 0.2.0 know only the flag, so it is also removed while such an entry exists.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.kv import Enable, Remove, SharedKey, Store

PREFIX: Final = "operator-source/"
LABELLED: Final = "label-source/"


async def mark_labelled(store: Store, names: Collection[str]) -> bool:
    """Record that operators do not write these sources of this node, and return whether others are still marked so.

    It does not wait for the store to be ready, since a node publishes its claims without that too. Raises StoreError.
    """
    entries = {LABELLED + name: b"" for name in names}
    if entries:
        await store.change_own(entries)
    return bool(_own_keys(store) - entries.keys())


async def declare(store: Store, *, written: Collection[str], labelled: Collection[str]) -> None:
    """Set the flags of this node's sources, and remove the marks of those that it no longer has. Raises StoreError."""
    await store.wait_ready()
    for key in _own_keys(store) - {LABELLED + name for name in labelled}:
        await store.delete_own(key)
    overruled = readers_of_labels(store)
    for name in (*written, *labelled):
        key, is_written = SharedKey.flag(PREFIX + name), name not in overruled
        if bool(store.read(key)) != is_written:
            await store.update(key, Enable() if is_written else Remove())


def _own_keys(store: Store) -> set[str]:
    return {entry.key for entry in store.entries(LABELLED) if entry.owner == store.me}


def readers_of_labels(store: Store) -> dict[str, NodeId]:
    """The names of the sources that operators do not write, each with a node that says so."""
    return {entry.key.removeprefix(LABELLED): entry.owner for entry in store.entries(LABELLED)}


def trusted(store: Store) -> frozenset[str]:
    """The names of the sources that only operators write."""
    flagged = {key.name.removeprefix(PREFIX) for key, value in store.shared(PREFIX).items() if value is True}
    return frozenset(flagged - readers_of_labels(store).keys())


async def follow(store: Store, prefix: str, changed: Callable[[], object]) -> None:
    """Call ``changed`` at once and after each change under a prefix, until cancelled."""
    async with store.watch(prefix) as watch:
        async for _ in watch:
            changed()
