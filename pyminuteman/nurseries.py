"""A nursery for background tasks."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio


@asynccontextmanager
async def open_background() -> AsyncIterator[trio.Nursery]:
    """Open a nursery that is cancelled when the block ends. The block's exception is not wrapped in a group."""
    error: Exception | None = None
    async with trio.open_nursery() as nursery:
        try:
            yield nursery
        except Exception as raised:  # noqa: BLE001 - it is raised below
            error = raised
        nursery.cancel_scope.cancel()
    if error is not None:
        raise error
