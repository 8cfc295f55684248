"""Changes the sources of a virtual cluster, and confirms the removals that it holds back."""

import trio

from pyminuteman.health.results import Result
from pyminuteman.sources.push import PushSource
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.model import Backend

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


async def meet_refusal(node, number: int) -> None:
    """Report a client's refused connection, as the packet filter does."""
    prober = node.runner.prober
    for found, backend in prober.states.backends_at(Backend(f"10.0.0.{number}", 80).key):
        prober.states.suspect(found, [backend], Result.REFUSED, trio.current_time())
    prober.wake()
    await trio.sleep(2)


async def listed(node) -> dict[int, tuple[str, bool]]:
    """The state of each backend in the API, and whether it says that its removal is held back."""
    rows = [row for vip in backends_view(await node.status.observe()).vips for row in vip.backends]
    return {int(row.address.rpartition(".")[2]): (row.state, "held back" in row.detail) for row in rows}
