"""Asks a host on one of this host's links for its hardware address. No firewall for TCP keeps it from answering."""

from contextlib import suppress
from typing import Final

import trio

from pyminuteman.host.interfaces import gateways

_LOOK_SECONDS: Final = 0.05


async def ask_neighbour(address: str, device: int) -> None:
    """Return when it has answered a new question. Raises OSError if none can be put."""
    gateways.ask(address, device)
    while not gateways.has_answered(address, device):  # noqa: ASYNC110 - it is rare, and each caller has a deadline
        await trio.sleep(_LOOK_SECONDS)


async def answers_on_link(address: str, seconds: float) -> bool:
    """Whether no router lies before a host, and it answers in time."""
    with suppress(OSError), trio.move_on_after(seconds):
        if (device := _link_of(address)) is not None:
            await ask_neighbour(address, device)
            return True
    return False


def doubt_neighbour(address: str) -> None:
    """Ask without waiting. If no answer comes, the kernel soon reports the host as unreachable to those who send to it."""
    with suppress(OSError):
        if (device := _link_of(address)) is not None:
            gateways.ask(address, device)


def _link_of(address: str) -> int | None:
    device, router = gateways.next_hop(address)
    return device if router is None else None
