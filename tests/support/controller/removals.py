"""Changes the sources of a virtual cluster, and confirms the removals that it holds back."""

from __future__ import annotations

import trio

from pyminuteman.sources.push import PushSource

FOUR = {11: 1, 12: 1, 13: 1, 14: 1}


class Registry:
    """A source that is asked, and so gives no orders."""

    name = "consul:"

    def __init__(self) -> None:
        inner = PushSource()
        self.push, self.states, self.status = inner.push, inner.states, inner.status


def read(source):
    source.push([])
    return source


async def say(node, *vips) -> None:
    node.source.push(vips)
    await trio.sleep(5)


async def confirm(node) -> None:
    await node.commands.confirm("", node.rig.reconciler.status.held.identity)
    await trio.sleep(5)


async def seen_by(node):
    return await node.status.observe()
