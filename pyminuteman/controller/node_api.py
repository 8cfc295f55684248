"""The interface of a node that the API uses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import trio

from pyminuteman.addresses import NodeId
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.operators.overrides import OverrideTarget
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.errors import MinutemanError
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.resolution import BackendTarget


class NoSuchThing(MinutemanError):
    """No such source, namespace, node or backend. Nothing was changed; the message lists what exists."""


class NotNow(MinutemanError):
    """The operation is not possible now: the store is not writable, or nothing is held back. Nothing was changed."""


@dataclass(frozen=True, slots=True)
class Reloaded:
    """The result of a reload, as human-readable lines.

    Attributes:
        changes: Changes now in effect.
        restart: Changes that need a restart.
        remarks: Warnings about the configuration.
    """

    changes: tuple[str, ...] = ()
    restart: tuple[str, ...] = ()
    remarks: tuple[str, ...] = ()


class NodeOperations(Protocol):
    """Operator commands. Each returns once the change is on its way to all nodes.

    Raises:
        NoSuchThing: The target does not exist.
        NotNow: The operation is not possible now.
    """

    async def drain(self, target: OverrideTarget, *, by: str, reason: str) -> None:
        """Take a node or backend out of service, keeping its connections.

        A node's floating addresses move if another node can take them, which cuts the connections of outside clients.
        """

    async def undrain(self, target: OverrideTarget, *, by: str, reason: str) -> None:
        """Undo a drain."""

    async def set_weight(self, target: BackendTarget, weight: int, *, by: str, reason: str) -> None:
        """Give a backend this weight (0 to 65535) in place of its source's."""

    async def clear_weight(self, target: BackendTarget, *, by: str, reason: str) -> None:
        """Use the source's weight again."""

    async def forget(self, node: NodeId, *, by: str) -> None:
        """Forget a dead member on all nodes, with its claims."""

    async def confirm(self, namespace: str, identity: str) -> None:
        """Apply the change held back in a namespace, if it has this identity."""

    def push(self, source: str, state: SourceState) -> bool:
        """Replace the state of a push source; return whether it changed."""


class _Observe(Protocol):
    async def __call__(self, *, statistics: bool = False) -> Observation:
        """The node's current status; with ``statistics``, including the kernel's counters."""


async def _refuse_reload() -> Reloaded:
    await trio.lowlevel.checkpoint()
    raise NotNow("this node has no configuration file to read again")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAPI:
    """What the HTTP API is given of a node. The last three differ between the daemon and a program.

    Attributes:
        plain_config: Returns the configuration, without secrets.
        pushed_sources: Returns the names of the sources that clients may push states to.
        reload: Reloads the configuration. If that or a file that it names is invalid, it raises
            :class:`~pyminuteman.errors.MinutemanError` and changes nothing.
    """

    events: EventLog
    observe: _Observe
    commands: NodeOperations
    plain_config: Callable[[], Mapping[str, Any]] = dict
    pushed_sources: Callable[[], Sequence[str]] = tuple
    reload: Callable[[], Awaitable[Reloaded]] = _refuse_reload
