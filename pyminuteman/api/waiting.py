"""What the waits of a node and of the clients have in common: their arguments and their errors. Pure."""

from collections.abc import Iterable
from math import inf
from typing import Final

from pyminuteman._util.arguments import check_kind
from pyminuteman._util.strings import abbreviate
from pyminuteman.api.schema import Problem
from pyminuteman.errors import MinutemanError
from pyminuteman.vips.model import VIP, Backend

CUT_SECONDS: Final = 20.0
"""How long all nodes get to cut the connections of a drain, and to report that."""
POLL_SECONDS: Final = 0.2
_SHOWN_MAX: Final = 10


class NotBalanced(MinutemanError):
    """Some VIPs or backends of this node do not work on this host. The others do, and the node keeps trying.

    Attributes:
        problems: What is affected, why, and how to fix it.
    """

    def __init__(self, problems: Iterable[Problem]) -> None:
        self.problems: Final = tuple(problems)
        super().__init__(self.problems)

    def __str__(self) -> str:
        return abbreviate([problem.text for problem in self.problems], _SHOWN_MAX, "\n")


class NotReady(MinutemanError):
    """A backend has not become ready in time. The message says what is in the way. Nothing was changed."""


class NotDrained(MinutemanError):
    """A drain has not finished in time, or there is none to wait for. Nothing was changed."""


def backend_text(backend: str | Backend) -> str:
    """A backend's address and port, as operations name it."""
    return str(backend.key if isinstance(backend, Backend) else backend)


def vip_text(vip: str | VIP | None) -> str:
    """A VIP's key, as operations name it; empty for None, which means all VIPs."""
    if isinstance(vip, VIP):
        return str(vip.key)
    return str(vip or "")


def check_timeout(seconds: float) -> None:
    """Raise TypeError or ValueError unless a wait of this length ends."""
    check_kind("timeout_seconds", seconds, int | float, "a number of seconds")
    if not 0 < seconds < inf:
        raise ValueError(f"timeout_seconds: expected a finite number above 0, not {seconds!r}")


def not_ready(backend: str, seconds: float, obstacle: str) -> NotReady:
    """The error of a wait for a backend. The obstacle is empty if the time ran out before one was found."""
    return NotReady(f"{backend} is not ready after {seconds:g} s: {obstacle or 'its health check has not answered yet'}")


def not_drained(name: str, seconds: float, obstacle: str) -> NotDrained:
    """The error of a wait for a drain."""
    why = obstacle or "no node has reported"
    return NotDrained(f"the drain of {name} has not finished after {seconds:g} s: {why}. It stays drained")


def not_in_kernel(seconds: float) -> Problem:
    """The problem of a wait for VIPs whose time ran out."""
    return Problem("timeout", f"the VIPs have not reached the kernel within {seconds:g} s")
