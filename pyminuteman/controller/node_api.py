"""The interface of a node that the API uses."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import trio

from pyminuteman.addresses import NodeId
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.operators.overrides import OverrideTarget
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.errors import NoSuchThing as NoSuchThing
from pyminuteman.errors import NotNow as NotNow
from pyminuteman.ipvs import ServiceKey
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.model import Backend, VIPKey
from pyminuteman.vips.resolution import BackendTarget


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

    Drains and weights have then been saved too, or else their command returns a warning.

    Raises:
        NoSuchThing: The target does not exist.
        NotNow: The operation is not possible now.
    """

    async def drain(self, target: OverrideTarget, *, by: str, reason: str) -> str | None:
        """Take a node or backend out of service, keeping its connections.

        A node's floating addresses move if another node can take them, which cuts the connections of outside clients.
        """

    async def cut(self, target: OverrideTarget, *, by: str, reason: str) -> str | None:
        """Drain a node or backend, and end the connections that it has left."""

    async def undrain(self, target: OverrideTarget, *, by: str, reason: str) -> str | None:
        """Undo a drain."""

    async def set_weight(self, target: BackendTarget, weight: int, *, by: str, reason: str) -> str | None:
        """Give a backend this weight (0 to 65535) in place of its source's, unless all its schedulers would ignore it."""

    async def clear_weight(self, target: BackendTarget, *, by: str, reason: str) -> str | None:
        """Use the source's weight again."""

    async def forget(self, node: NodeId, *, by: str) -> None:
        """Forget a dead member on all nodes, with its claims."""

    async def confirm(self, namespace: str, identity: str) -> None:
        """Apply the change held back in a namespace, if it has this identity."""

    def push(self, source: str, state: SourceState) -> bool:
        """Replace the state of a push source; return whether it changed."""


class NodeWaits(Protocol):
    """What a deploy waits for. A ``why_not`` method looks once, and returns what is in the way, or an empty text.

    Targets are texts as in requests, because they may not exist yet. The caller sets the deadline.
    """

    async def applied(self, sources: Collection[str] = ()) -> None:
        """Wait until these sources are read, and until this host's kernel has caught up with all commands."""

    async def problems(self, sources: Collection[str]) -> list[tuple[str, str]]:
        """The kind and the text of each reason why a VIP of these sources does not work on this host."""

    async def why_not_ready(self, backend: str, vip: str) -> str:
        """Whether a backend passes its check, and this host sends it connections or has it standing by."""

    async def why_not_drained(self, node: str, backend: str, vip: str) -> str:
        """Whether every live node has applied a drain, and has no connections to its target."""

    async def why_not_checked(self, backend: str, vip: str) -> str:
        """Whether a backend passes a check that begins now. It may be drained."""


class NodeStatus(Protocol):
    """A node's status. What takes time for each backend can be left out, and added for the backends that are shown."""

    async def observe(self, *, statistics: bool = False, checks: bool = True) -> Observation:
        """The current status. ``statistics`` are all of the kernel's counters, and ``checks`` all results of health checks."""

    async def observe_problems(self) -> Observation:
        """The current status, with those results of health checks that can explain a problem."""

    def with_checks(self, observation: Observation, backends: Sequence[tuple[VIPKey, Backend]]) -> Observation:
        """Add the results of the health checks of some backends."""

    async def with_statistics(
        self, observation: Observation, services: Collection[ServiceKey], *, all_totals: bool = False
    ) -> Observation:
        """Add the kernel's counters of some services. With ``all_totals``, the others come too, without their destinations."""


async def _save_nothing(_source: str, _state: SourceState) -> None:
    await trio.lowlevel.checkpoint()


async def _refuse_reload() -> Reloaded:
    await trio.lowlevel.checkpoint()
    raise NotNow("this node has no configuration file to read again")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAPI:
    """What the HTTP API is given of a node.

    Attributes:
        plain_config: Returns the configuration, without secrets.
        pushed_sources: Returns the names of the sources that clients may push states to.
        save_push: Saves the state that has just been pushed to a source, for the next start.
        last_push: Returns the state that was last pushed to a source, if there is one.
        backends_max: Returns how many backends a push to a source may have, if there is a limit.
        reload: Reloads the configuration. If that or a file that it names is invalid, it raises
            :class:`~pyminuteman.errors.MinutemanError` and changes nothing.
    """

    events: EventLog
    status: NodeStatus
    commands: NodeOperations
    waits: NodeWaits
    plain_config: Callable[[], Mapping[str, Any]] = dict
    pushed_sources: Callable[[], Sequence[str]] = tuple
    save_push: Callable[[str, SourceState], Awaitable[None]] = _save_nothing
    last_push: Callable[[str], SourceState | None] = lambda _source: None
    backends_max: Callable[[str], int | None] = lambda _source: None
    reload: Callable[[], Awaitable[Reloaded]] = _refuse_reload
