"""The interface of a node that the API uses."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from pyminuteman.addresses import NodeId
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.status import Observation, OverrideTarget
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
        """Take a node or backend out of service, keeping its connections."""

    async def undrain(self, target: OverrideTarget, *, by: str, reason: str) -> None:
        """Undo a drain."""

    async def set_weight(self, target: BackendTarget, weight: int, *, by: str, reason: str) -> None:
        """Give a backend this weight (0 to 65535) in place of its source's."""

    async def clear_weight(self, target: BackendTarget, *, by: str, reason: str) -> None:
        """Use the source's weight again."""

    async def forget(self, node: NodeId, *, by: str) -> None:
        """Forget a dead member on all nodes, with its claims."""

    async def reload(self) -> Reloaded:
        """Reload the configuration.

        Raises:
            MinutemanError: The configuration, or a file that it names, is invalid. Nothing was changed.
        """

    async def confirm(self, namespace: str, identity: str) -> None:
        """Apply the change held back in a namespace, if it has this identity."""

    def push(self, source: str, state: SourceState) -> bool:
        """Replace the state of a push source; return whether it changed."""


class NodeAPI(NodeOperations, Protocol):
    """A node's commands and status."""

    @property
    def events(self) -> EventLog:
        """The event log."""

    @property
    def pushed_sources(self) -> Sequence[str]:
        """Names of the sources that states can be pushed to."""

    async def observe(self, *, statistics: bool = False) -> Observation:
        """The node's current status; with ``statistics``, including the kernel's counters."""

    def plain_config(self) -> Mapping[str, Any]:
        """The configuration, without secrets."""
