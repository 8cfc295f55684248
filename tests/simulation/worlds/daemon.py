"""One run of a daemon on a simulated machine. Its membership, store, checks, probes and control loop are the product's."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from contextvars import ContextVar
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from random import Random
from typing import Final

import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman.addresses import Endpoint
from pyminuteman.controller.backends.checks.reboots import boot_entry
from pyminuteman.controller.backends.probes.witnesses import Routes
from pyminuteman.controller.claims.sources import PublishOptions, SourceRunner, Sources
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.controller.restart import announce_exit, clear_restart
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.results import Result
from pyminuteman.ipvs import IPVSTable
from pyminuteman.kv import StoreLimits
from pyminuteman.sources.base import LatestState, SourceState, SourceStatus, feeding
from pyminuteman.vips.model import BackendKey
from pyminuteman.vips.policy import Networks, Policy, Rule
from pyminuteman.vips.table.desired import DesiredState
from tests.simulation.worlds.machines import Machine
from tests.simulation.worlds.stalls import Gate
from tests.simulation.worlds.vip_sources import Consul, Files, VIPSource
from tests.support.controller.whole_node import open_runner, wall_time
from tests.support.memory_transport import MemoryTransport

ADDRESS: ContextVar[str] = ContextVar("the address of the machine that a task runs on")
_POLICY: Final = Policy((Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.0/8")),))


@dataclass(slots=True)
class Settings:
    """What all daemons of a cluster are given. ``after_sync`` is called each time that one has programmed its kernel."""

    options: ReconcilerOptions = field(default_factory=lambda: ReconcilerOptions(managed=("11.0.0.0/8",), drain_seconds=0))
    limits: StoreLimits = field(default_factory=StoreLimits)
    routes: Routes = field(default_factory=Routes)
    after_sync: list[Callable[[Daemon], None]] = field(default_factory=list)


class _Watch:
    """Makes a :class:`~pyminuteman.sources.base.Source` of a simulated one. It reads whenever it is told of a change."""

    def __init__(self, source: VIPSource) -> None:
        self.name = "consul:" if isinstance(source, Consul) else source.name
        self.status = SourceStatus()
        self.changed = trio.Event()
        self._source = source

    def states(self) -> AbstractAsyncContextManager[AsyncIterator[SourceState]]:
        return feeding(self._follow)

    async def _follow(self, latest: LatestState) -> None:
        self._source.begin(trio.current_time())
        while True:
            self.changed, now = trio.Event(), trio.current_time()
            state = self._source.read(now)
            if self._source.is_readable and state is not None:
                self.status.good(now)
                latest.put(state)
            else:
                self.status.failed(now, "it cannot be read")
            await self.changed.wait()


class _FileRunner(SourceRunner):
    is_file = True


class Daemon:
    """A whole node that reads its machine's sources and programs its machine's kernel.

    Attributes:
        runner: None until it has joined the others, or has given that up.
        begun_at: When it first programmed its kernel.
    """

    def __init__(self, machine: Machine, transport: MemoryTransport, settings: Settings, rng: Random) -> None:
        self.machine = machine
        self.runner: NodeRunner | None = None
        self.begun_at = inf
        self.gate = Gate()
        self._transport, self._settings, self._rng = transport, settings, rng
        self._watches = {source: _Watch(source) for source in machine.sources}
        self._life = trio.CancelScope()
        self._stopping = trio.Event()

    @property
    def state(self) -> DesiredState:
        return DesiredState() if self.runner is None else self.runner.state

    @property
    def is_deciding(self) -> bool:
        return self.begun_at < inf and not self.gate.is_closed

    def read_sources(self) -> None:
        for watch in self._watches.values():
            watch.changed.set()

    def report(self, backend: BackendKey, failure: Result) -> None:
        """Note that a client's connection fails, as the packet filter reports it."""
        if not self.is_deciding:
            return
        prober = self.runner.prober
        for vip, found in prober.states.backends_at(backend):
            prober.states.suspect(vip, [found], failure, trio.current_time())
        prober.wake()

    def stop(self) -> None:
        """As SIGTERM does."""
        self._stopping.set()

    def kill(self) -> None:
        """Its tasks still unwind, but nothing that they say gets out."""
        self._life.cancel()
        self._transport.unplug()
        self.gate.open()

    async def run(self, name: str, disk: Path, contacts: Sequence[Endpoint]) -> None:
        ADDRESS.set(self.machine.address)
        with self._life:
            async with AsyncExitStack() as stack:
                self.runner = runner = await self._open(name, disk, contacts, stack)
                nursery = await stack.enter_async_context(open_background())
                nursery.start_soon(runner.run)
                nursery.start_soon(clear_restart, runner.store, runner.ready)
                await self._stopping.wait()

    async def _open(self, name: str, disk: Path, contacts: Sequence[Endpoint], stack: AsyncExitStack) -> NodeRunner:
        events = EventLog(clock=wall_time)
        runner = await open_runner(
            stack,
            name=name,
            address=self.machine.address,
            transport=self._transport,
            contacts=contacts,
            disk=disk,
            rng=self._rng,
            policy=_POLICY,
            limits=self._settings.limits,
            events=events,
            make_sources=lambda: self._sources(events),
            make_reconciler=lambda: self._reconciler(events),
            routes=self._settings.routes,
            farewell=lambda membership, store: announce_exit(membership, store, lambda: False),
        )
        boot = str(self.machine.boots)
        runner.controller.steering.own_boot = lambda: boot_entry(runner.membership.me.epoch, boot)
        return runner

    def _sources(self, events: EventLog) -> Sources:
        runners = []
        for source, watch in self._watches.items():
            kind = _FileRunner if isinstance(source, Files) else SourceRunner
            runner = kind(source.name, watch, events=events, changed=lambda: self.runner.publish())  # noqa: PLW0108 - made later
            runner.is_registry = not isinstance(source, Files)
            runners.append(runner)
        options = {runner.name: PublishOptions() for runner in runners}
        return Sources(runners=runners, options=options, policy=SourceHealthConfig())

    def _reconciler(self, events: EventLog) -> Reconciler:
        kernel = self.machine.kernel
        return Reconciler(
            "",
            open_table=lambda scope, drain: IPVSTable(scope=scope, drain=drain, backend=kernel, clock=trio.current_time),
            ledger=self.machine.ledger,
            options=self._settings.options,
            emit=events.emit,
            on_result=self._synced,
            clock=wall_time,
            rng=self._rng,
        )

    def _synced(self, *_result: object) -> None:
        if self._life.cancel_called:
            return
        self.begun_at = min(self.begun_at, trio.current_time())
        for listener in self._settings.after_sync:
            listener(self)
