"""Tells the cluster which sources operators write, by a flag ``operator-source/NAME`` in the store.

By default only such sources may claim addresses, and a claim carries no more than the name of its source. A daemon knows the
names from its configuration. A program's node has no reason to list the daemons' sources, so it reads these flags. They are
shared values, which outlive their writer as the claims of a dead node do.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from pyminuteman.kv import Enable, Remove, SharedKey, Store

PREFIX: Final = "operator-source/"


async def declare(store: Store, sources: Mapping[str, bool]) -> None:
    """Record for each name whether operators write that source. Raises StoreError."""
    for name, is_written in sources.items():
        key = SharedKey.flag(PREFIX + name)
        if bool(store.read(key)) != is_written:
            await store.update(key, Enable() if is_written else Remove())


async def follow(store: Store, changed: Callable[[frozenset[str]], object]) -> None:
    """Report the names at once and after each change, until cancelled."""
    async with store.watch(PREFIX) as watch:
        async for _ in watch:
            changed(frozenset(key.name.removeprefix(PREFIX) for key, value in store.shared(PREFIX).items() if value is True))
