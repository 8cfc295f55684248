"""The node that a program holds."""

import os
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import Final, NamedTuple

import trio

from pyminuteman._system.client_identity import sudo_user, user_name
from pyminuteman._util.arguments import check_kind
from pyminuteman._util.home_process import HomeProcess
from pyminuteman._util.nurseries import open_background
from pyminuteman._util.portal.handles import Handle, defers_ctrl_c
from pyminuteman._util.portal.proxies import Proxy, blocking, streaming
from pyminuteman._util.portal.proxies import Stream as Stream
from pyminuteman.api import schema
from pyminuteman.api.waiting import CUT_SECONDS, backend_text, not_drained, not_in_kernel, not_ready, vip_text
from pyminuteman.controller.commands import Commands
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.controller.node_api import NodeAPI
from pyminuteman.controller.operators.overrides import OverrideTarget
from pyminuteman.controller.status.reader import StatusReader
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.node.errors import NotBalanced, NotNow
from pyminuteman.node.events import EventStream
from pyminuteman.node.parts.composition import PROGRAM
from pyminuteman.node.tasks.configurator import Configurator
from pyminuteman.node.tasks.saved_pushes import SavedPushes
from pyminuteman.node.waits import Waits, until
from pyminuteman.sources.push import state_of
from pyminuteman.views.node import drains_view, held_back_view, members_view, status_view
from pyminuteman.views.problems.vips import ADD_NETWORK
from pyminuteman.views.targets import checked_reason, find_backend, find_drained, find_node_to_forget, find_target
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.check_files import require_files
from pyminuteman.vips.model import VIP, WEIGHT_MAX, Backend

CLOSED: Final = "this node is closed"
_WAIT_SECONDS: Final = 60.0
"""At its start, a node may wait 10 s for the store and 10 s for its sources."""

_BEARABLE_BACKENDS: Final = 40_000
"""So many stall the event loop for about a second, and heartbeats stop after five."""


class Parts(NamedTuple):
    """What a :class:`Node` works with. The daemon uses them too, to serve HTTP and to reload."""

    runner: NodeRunner
    status: StatusReader
    commands: Commands
    configurator: Configurator
    waits: Waits
    pushes: SavedPushes

    def api(self) -> NodeAPI:
        """What every HTTP API of this node has. Its owner adds the configuration, reloads and pushes."""
        return NodeAPI(
            events=self.runner.events,
            status=self.status,
            commands=self.commands,
            waits=self.waits,
            last_push=self.commands.pushed.get,
            backends_max=self._backends_max,
        )

    def _backends_max(self, name: str) -> int | None:
        """Far more backends than the store has room for would only stall the node, and fill its memory."""
        config = self.configurator.config
        for source in config.sources:
            if source.name == name and source.publish == "all":
                return max(config.store.limits.own_keys_max, _BEARABLE_BACKENDS)
        return None


def parts_of(node: Node) -> Parts:
    """The parts of a node that was opened on trio."""
    return node._parts  # noqa: SLF001 - of this module


@defers_ctrl_c
class Node(Handle):
    """A running node, as :func:`~pyminuteman.node.open_node` gives it.

    Its operations are those of the daemon's API, with the same results (:mod:`pyminuteman.api.schema`). After the end of the
    block, and in a forked child, they raise :class:`NotNow`.

    Attributes:
        leave_at_end: Whether the node leaves the cluster for good at the end of the block, which removes its VIPs from the
            other hosts. If False, it announces a restart, and its VIPs stay. It may be changed until then.
    """

    def __init__(self, parts: Parts, closed: trio.Event) -> None:
        self.leave_at_end = False
        self._parts, self._runner, self._commands = parts, parts.runner, parts.commands
        self._closed = closed
        self._home = HomeProcess()
        self._waits = parts.waits

    @property
    def endpoint(self) -> str:
        """Where other nodes reach this one, as their ``contacts`` take it: ``10.0.0.1:61420``."""
        self._home.check(NotNow)
        return str(self._runner.membership.me.endpoint)

    # VIPs

    async def set_vips(self, vips: Iterable[VIP], *, timeout_seconds: float = _WAIT_SECONDS) -> schema.HeldBack | None:
        """Replace this node's VIPs, and wait until they work on this host. The other hosts follow within moments.

        When several nodes set one VIP, it has the backends of them all. Until the first call, the VIPs of the program's
        previous run stay as they are. This does not wait for health checks: see :meth:`wait_ready`.

        Returns:
            None, unless ``ipvs.max_loss_percent`` is set or a registry has lost most of its backends. Then it may be a removal
            that is held back. See :meth:`confirm`.

        Raises:
            NotBalanced: A VIP or a backend was refused, the kernel or the host failed, or the time ran out. The rest is in
                effect, and the node keeps trying.
            SourceError: Two VIPs have the same key. Nothing was changed.
            InvalidHealthCheck: The program or the CA file of a check is missing. Nothing was changed.
        """
        self._must_be_open()
        wanted = state_of(vips, "set_vips")
        for check in {vip.settings.check for vip in wanted.vips if vip.settings.check is not None}:
            require_files(check)  # not in a thread, so that concurrent calls take effect in their order
        self._commands.push(PROGRAM, wanted)
        return await self._wait({PROGRAM}, timeout_seconds)

    async def wait_balanced(self, *, timeout_seconds: float = _WAIT_SECONDS) -> schema.HeldBack | None:
        """Wait until every source has been read and its VIPs work on this host, with those of the cluster that are known.

        The result and the errors are those of :meth:`set_vips`. A source that cannot be read is a problem, too.
        """
        self._must_be_open()
        names = {runner.name for runner in self._runner.runners}
        return await self._wait(names if PROGRAM in self._commands.pushed else names - {PROGRAM}, timeout_seconds)

    async def wait_ready(
        self, backend: str | Backend, *, vip: str | VIP | None = None, timeout_seconds: float = _WAIT_SECONDS
    ) -> None:
        """Wait until a backend passes its health check, and this host sends it connections or has it standing by.

        One that you have given weight 0 stands by, so a canary can be vetted before it gets clients. A backend is not ready
        while it is unchecked, drained, or in use only because its VIP fails open.

        Args:
            backend: A ``Backend``, or an address and port: ``10.0.0.5:8080``. If no VIP lists it yet, this waits for that too.
            vip: Only behind this ``VIP``, or one such as ``tcp://198.18.0.1:80``; None for all that list it.
            timeout_seconds: How long to wait.

        Raises:
            NotReady: The time ran out. The message says why, such as the answer to the last check.
            NoSuchThing: ``backend`` is not an address with a port.
        """
        text = backend_text(backend)
        obstacle = await self._until(partial(self._waits.why_not_ready, text, vip_text(vip)), timeout_seconds)
        if obstacle is not None:
            raise not_ready(text, timeout_seconds, obstacle)

    async def _until(self, why_not: Callable[[], Awaitable[str]], seconds: float) -> str | None:
        async def look() -> str:
            self._must_be_open()
            return await why_not()

        return await until(look, seconds)

    async def _wait(self, sources: Collection[str], seconds: float) -> schema.HeldBack | None:
        is_in_time = await self._applied(sources, seconds)
        self._must_be_open()
        problems = [schema.Problem(kind, _for_programs(text)) for kind, text in await self._waits.problems(sources)]
        if not is_in_time:
            problems.append(not_in_kernel(seconds))
        if problems:
            raise NotBalanced(problems)
        return held_back_view(self._runner.reconcilers[""].status)

    # Status

    async def status(self) -> schema.Status:
        """The node's state, problems, sources, kernel tables and held-back changes."""
        self._must_be_open()
        return status_view(await self._parts.status.observe_problems())

    async def members(self) -> list[schema.Member]:
        """All members of the cluster, this node first."""
        observation = await self._observe()
        return await trio.to_thread.run_sync(lambda: list(members_view(observation).members))

    async def backends(self) -> schema.Backends:
        """The VIPs of the whole cluster with their backends, including why a backend is out; and the refused claims."""
        return await trio.to_thread.run_sync(_backends, await self._observe(everything=True))

    async def vips(self) -> list[schema.VIP]:
        """The ``vips`` of :meth:`backends`."""
        return (await self.backends()).vips

    async def drains(self) -> list[schema.Drain]:
        """Current drains, with the nodes that still have connections to each target."""
        return drains_view(await self._observe()).drains

    def events(self, since: int | None = None) -> EventStream:
        """Events from now on, or those after the id ``since``. With 0, they begin at the node's start."""
        self._home.check(NotNow)
        log = self._runner.events
        return EventStream(log, log.newest if since is None else min(since, log.newest), self._closed.is_set)

    # Operations

    async def drain(
        self, *, node: str = "", backend: str | Backend = "", vip: str | VIP | None = None, reason: str = ""
    ) -> str | None:
        """Take a node, or a backend, out of service on all hosts. Its open connections continue.

        The floating addresses of a drained node move to another node, if one can take them. That does cut the open connections
        of outside clients. So does ``host.drain_export``, which withdraws the node's exported addresses even if no other node
        has them: see ``exports`` and ``drainable_exports`` in :meth:`members`.

        Args:
            node: Name, label or id.
            backend: Instead of a node, a ``Backend``, or a text such as ``10.0.0.5:8080`` or ``web1:8080``. A drain by the
                host name in a VIP file follows that name to new addresses, and the drain of a container follows that container.
            vip: Only behind this ``VIP``, or one such as ``tcp://198.18.0.1:80``; None for all.
            reason: Shown with the drain on all nodes.

        Returns:
            None, or a warning if a restart will lose the change, as on a single host with a full disk. So do :meth:`undrain`
            and :meth:`set_weight`.

        Raises:
            NoSuchThing: There is no such node, backend or VIP.
            NotNow: The store cannot be written.
        """
        target = await self._target(node, backend, vip)
        warning = await self._commands.drain(target, by=await _user(), reason=checked_reason(reason))
        await self._applied()
        return warning

    async def wait_drained(
        self,
        *,
        node: str = "",
        backend: str | Backend = "",
        vip: str | VIP | None = None,
        timeout_seconds: float = _WAIT_SECONDS,
        cut: bool = False,
    ) -> None:
        """Wait until every live node has applied a drain, and has no connections to its target. Name it as in :meth:`drain`.

        With ``cut``, all nodes end the connections that are left when the time is up, at both ends. The target stays drained.

        Raises:
            NotDrained: The time ran out, and the message names the nodes that have not finished, or cannot cut. Or the target
                is not drained, or has been removed from its VIPs.
            NoSuchThing: There is no such node, backend or VIP.
        """
        node, text, vip = _named(node, backend, vip)
        why_not = partial(self._waits.why_not_drained, node, text, vip)
        obstacle = await self._until(why_not, timeout_seconds)
        if cut and obstacle is not None:
            try:
                target = find_drained(await self._target(node, text, vip or None), await self._observe())
                await self._commands.cut(target, by=await _user(), reason="")
            except NotNow as error:
                raise not_drained(node or text, timeout_seconds, f"{obstacle}. {error}") from None
            await self._applied()
            obstacle = await self._until(why_not, CUT_SECONDS)
        if obstacle is not None:
            raise not_drained(node or text, timeout_seconds, obstacle)

    async def undrain(
        self, *, node: str = "", backend: str | Backend = "", vip: str | VIP | None = None, reason: str = ""
    ) -> str | None:
        """Undo a drain. Name the target as in :meth:`drain`."""
        target = await self._target(node, backend, vip)
        warning = await self._commands.undrain(target, by=await _user(), reason=checked_reason(reason))
        await self._applied()
        return warning

    async def set_weight(
        self, backend: str | Backend, weight: int | None, *, vip: str | VIP | None = None, reason: str = ""
    ) -> str | None:
        """Override a backend's weight (0 to 65535) on all hosts. None restores the source's weight.

        It raises ``NotNow`` if the schedulers of all the VIPs would ignore the weight, and returns a warning if some would.
        """
        if weight is not None and (type(weight) is not int or not 0 <= weight <= WEIGHT_MAX):
            raise ValueError(f"weight: expected a whole number from 0 to {WEIGHT_MAX}, or None, not {weight!r}")
        target = find_backend(backend_text(backend), vip_text(vip), await self._observe())
        if weight is None:
            warning = await self._commands.clear_weight(target, by=await _user(), reason=checked_reason(reason))
        else:
            warning = await self._commands.set_weight(target, weight, by=await _user(), reason=checked_reason(reason))
        await self._applied()
        return warning

    async def forget(self, node: str) -> None:
        """Forget a dead member, by name, label or id, on all nodes. What only it claimed is removed."""
        await self._commands.forget(find_node_to_forget(str(node), await self._observe()), by=await _user())
        await self._applied()

    async def confirm(self, held_back: schema.HeldBack, *, namespace: str = "") -> None:
        """Apply a removal that is held back. One confirmation counts for the whole cluster.

        Raises:
            NotNow: Nothing is held back, or the removal has changed since.
        """
        self._must_be_open()
        check_kind("held_back", held_back, schema.HeldBack, "the result of set_vips, or kernel[0].held_back of the status")
        await self._commands.confirm(namespace, held_back.id)
        await self._applied()

    async def reload_keys(self) -> list[str]:
        """Read the key file again, for a step of a key rotation. Return a line for each change.

        Raises:
            KeyringError: The file is invalid. Nothing was changed.
        """
        self._must_be_open()
        configurator = self._parts.configurator
        return configurator.change_keys(await trio.to_thread.run_sync(configurator.prepare, configurator.config))

    def _must_be_open(self) -> None:
        self._home.check(NotNow)
        if self._closed.is_set():
            raise NotNow(CLOSED)

    async def _observe(self, *, everything: bool = False) -> Observation:
        self._must_be_open()
        return await self._parts.status.observe(statistics=everything, checks=everything)

    async def _target(self, node: str, backend: str | Backend, vip: str | VIP | None) -> OverrideTarget:
        return find_target(*_named(node, backend, vip), await self._observe())

    async def _applied(self, sources: Collection[str] = (), seconds: float = _WAIT_SECONDS) -> bool:
        """Wait until these sources are read, and until this host's kernel has caught up. Return False if the time ran out."""

        async def fail_at_end() -> None:
            await self._closed.wait()
            raise NotNow(CLOSED)

        with trio.move_on_after(seconds) as deadline:
            async with open_background() as nursery:
                nursery.start_soon(fail_at_end)
                await self._waits.applied(sources)
        return not deadline.cancelled_caught


class BlockingNode(Proxy, of=Node):
    """What ``with open_node(...)`` gives: a :class:`Node` whose methods block. Any thread may call them."""

    endpoint: str
    leave_at_end: bool
    set_vips = blocking(Node.set_vips)
    wait_balanced = blocking(Node.wait_balanced)
    wait_ready = blocking(Node.wait_ready)
    wait_drained = blocking(Node.wait_drained)
    status = blocking(Node.status)
    members = blocking(Node.members)
    backends = blocking(Node.backends)
    vips = blocking(Node.vips)
    drains = blocking(Node.drains)
    events = streaming(Node.events)
    drain = blocking(Node.drain)
    undrain = blocking(Node.undrain)
    set_weight = blocking(Node.set_weight)
    forget = blocking(Node.forget)
    confirm = blocking(Node.confirm)
    reload_keys = blocking(Node.reload_keys)


def _for_programs(problem: str) -> str:
    """Name the argument that a program uses in place of the daemon's setting."""
    return problem.replace(ADD_NETWORK, f"{ADD_NETWORK} (in a program, with networks= of open_node)")


def _named(node: str, backend: str | Backend, vip: str | VIP | None) -> tuple[str, str, str]:
    """The target of a drain as texts."""
    if bool(node) == bool(backend) or (node and vip):
        raise ValueError("name either a node, or a backend with or without its vip")
    return str(node or ""), backend_text(backend or ""), vip_text(vip)


async def _user() -> str:
    name: str = await trio.to_thread.run_sync(user_name, os.geteuid(), abandon_on_cancel=True)
    return sudo_user() or name


def _backends(observation: Observation) -> schema.Backends:
    """The view with real lists in place of the generators that HTTP encodes piece by piece."""
    view = backends_view(observation)
    view.vips, view.refused = list(view.vips), list(view.refused)
    for vip in view.vips:
        vip.backends = list(vip.backends)
    return view
