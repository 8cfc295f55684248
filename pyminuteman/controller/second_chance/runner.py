"""Gives the failing connections of one network namespace another backend: the tasks and I/O.

The packet filter reports them (:mod:`pyminuteman.host.second_chance.rules`),
:mod:`~pyminuteman.controller.second_chance.chances` decides, and conntrack entries that stand in the way are deleted
(:mod:`~pyminuteman.controller.second_chance.stale_flows`). Then the clients are nudged
(:mod:`~pyminuteman.controller.second_chance.nudges`). Whatever fails here is reported and retried; IPVS does not depend on it.
The same rules sample connections, for :mod:`~pyminuteman.controller.backends.watchers.outliers`.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman._util.strings import counted
from pyminuteman.addresses import IPV6
from pyminuteman.controller.backends.states import is_watched
from pyminuteman.controller.backends.watchers.prober import Prober
from pyminuteman.controller.event_log import Emit
from pyminuteman.controller.kernel.problems import Problems
from pyminuteman.controller.kernel.rules_keeper import RuleSet
from pyminuteman.controller.refusals import Refusals
from pyminuteman.controller.second_chance.chances import Chances, has_second_chance
from pyminuteman.controller.second_chance.stale_flows import FlowChanges, StaleFlows
from pyminuteman.health.kinds.refusals import note_refusal
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.sets import family_of
from pyminuteman.host.findings import StepStatus
from pyminuteman.host.kernel_calls.conntrack import delete_flows, find_flows, keep_reset_handshakes, load_module
from pyminuteman.host.kernel_calls.nfnetlink import Flow, RawEndpoint
from pyminuteman.host.options import EngineName
from pyminuteman.host.second_chance.filter import RetryFilter
from pyminuteman.host.second_chance.listener import Failure, Listener, SampleReader
from pyminuteman.host.second_chance.packets import Attempt, SegmentKind
from pyminuteman.host.second_chance.rules import DATAGRAMS, STEP
from pyminuteman.host.sysctls import read_sysctl
from pyminuteman.ipvs import Protocol, ServiceKey
from pyminuteman.sources.backoff import Backoff
from pyminuteman.vips.model import VIP, VIPKey
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.desired import DesiredState
from pyminuteman.vips.table.sorted_map import differing

_RETRY: Final = Backoff(first_seconds=0.5, most_seconds=60.0)
_READ_PAUSE_SECONDS: Final = 0.005
"""Reports that arrive together are handled together, so that a flood takes a bounded share of the loop."""
_SAMPLE_PAUSE_SECONDS: Final = 0.03
_CHECK_PAUSE_SECONDS: Final = 1.0
_CHECKS_STEP: Final = "half-open checks"
_STALL_SECONDS: Final = 0.5
"""A sample's time is that of its reading. So after a longer stall of this process, the backends would seem slow."""
_TELL_SECONDS: Final = 2.0
_TOLD_MAX: Final = 10
_CONNTRACK: Final = "net.ipv4.vs.conntrack"
"""While it is 0, IPVS hides its connections from conntrack (ip_vs_notrack), and so from the rules."""
_UNTRACKED: Final = (
    f"off, because {_CONNTRACK} is 0. To switch it on, make sure that conntrack's table can hold all connections of this host, "
    f"and type: sysctl -w {_CONNTRACK}=1"
)
_UNNUDGED: Final = (
    "a client had to wait a second for another backend, because the daemon could not send to it ({error}). "
    "Make sure that this host has a route to its clients, and that the daemon may open TCP connections to them"
)


class SecondChance:
    """Follows a reconciler. ``engine`` is None where no rules may be added; stale flows are deleted all the same.

    For use in one trio loop. ``name`` is that of the namespace, and empty for the host's own.
    """

    def __init__(
        self,
        prober: Prober,
        *,
        engine: EngineName | None,
        emit: Emit,
        name: str = "",
        netns: str | None = None,
        limiter: trio.CapacityLimiter | None = None,
    ) -> None:
        self._prober, self._engine, self._emit, self._name, self._netns = prober, engine, emit, name, netns
        self._limiter = limiter
        self._chances = Chances(prober.states)
        self._udp: dict[RawEndpoint, VIPKey] = {}
        self._sampled_at = -inf
        self._flows = FlowChanges()
        self._served: frozenset[ServiceKey] = frozenset()
        self._listener: Listener | None = None
        self._filter: RetryFilter | None = None
        self._problems = Problems(name)
        self._rules_changed, self._flows_changed, self._retried = trio.Event(), trio.Event(), trio.Event()
        self._rules_written = trio.Event()
        self._rules_written.set()
        self._must_audit = self._is_untracked = False

    def status(self) -> list[StepStatus]:
        """What does not work, with its cause and its fix."""
        where = self._problems.where
        # Not a fault: set-up reports the setting where it needs it, and a director may have left it off on purpose.
        off = [StepStatus(STEP, ok=True, reason=where + _UNTRACKED)] if self._is_untracked else []
        if self._listener is not None and (error := self._listener.carriers.error):  # the connection was rescued all the same
            off.append(StepStatus(STEP, ok=True, reason=where + _UNNUDGED.format(error=error)))
        if self._filter is not None and self._filter.fallback:
            off.append(StepStatus(STEP, ok=True, reason=where + self._filter.fallback))
        return off + self._problems.status()

    @property
    def rule_set(self) -> RuleSet:
        return RuleSet("the second chance", STEP, self._restore_rules)

    def _restore_rules(self) -> bool:
        rules = self._filter
        return rules is not None and rules.audit()

    def refusals(self) -> dict[VIPKey, Refusals]:
        return self._chances.refusals.copy()

    def metrics(self) -> dict[str, float]:
        counts = self._chances.counts | {"overflows": 0, "nudges": 0, "missed_nudges": self._chances.nudges.missed}
        if self._listener is not None:
            counts["overflows"] = self._listener.overflows + self._listener.samples.overflows + self._listener.checks.overflows
            counts["nudges"] = self._listener.carriers.sent
            counts["missed_nudges"] += self._listener.carriers.lost
        return {f"{name}_total": count for name, count in counts.items()}

    def follow(self, state: DesiredState, served: frozenset[ServiceKey], *, audit: bool) -> None:
        """Note a state that the kernel and the host have. ``audit`` also restores rules that another program has removed."""
        self._flows.follow(state, served, trio.current_time())
        self._find_stale_flows()
        chances = self._chances
        changes = differing(chances.resolutions, state.resolutions)
        has_changed = _follow(chances.services, *changes, has_second_chance) | _follow(self._udp, *changes, _is_watched_udp)
        chances.withdrawals.follow(*changes, trio.current_time())
        for key in changes[0].keys() - changes[1].keys():
            chances.refusals.pop(key, None)
        dead_before = chances.dead_services, chances.left_out()
        chances.review_dead_services()
        chances.resolutions = state.resolutions
        has_changed |= (chances.dead_services, chances.left_out()) != dead_before
        if audit or has_changed or served is not self._served:
            self._must_audit |= audit
            self._rules_changed.set()
            if self._rules_written.is_set():
                self._rules_written = trio.Event()
        self._served = served
        self._nudge()

    async def caught_up(self) -> None:
        """Wait until the rules for the last state have been written, or that has failed."""
        if self._engine is not None:
            await self._rules_written.wait()

    async def run(self) -> None:
        """Run until cancelled, then remove the rules."""
        self._prober.listeners.append(self._follow_news)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._delete_stale_flows)
                nursery.start_soon(self._tell)
                if self._engine is not None:
                    await self._keep_rules(self._engine, nursery)
        finally:
            self._prober.listeners.remove(self._follow_news)
            with trio.CancelScope(shield=True):  # the tools have a time limit
                await self._stop()

    async def _stop(self) -> None:
        listener, rules, self._listener, self._filter = self._listener, self._filter, None, None
        if listener is not None and rules is not None:
            for packet in self._chances.release():
                listener.decide(packet, passes=True)
            listener.close()
            with suppress(HostSetupError):  # without a listener they have no effect
                await self._in_thread(partial(rules.set_to, frozenset()))

    # The rules

    async def _keep_rules(self, engine: EngineName, nursery: trio.Nursery) -> NoReturn:
        failures, rng = 0, Random()  # noqa: S311 - jitter, no secret
        while True:
            with trio.move_on_after(_RETRY.wait_seconds(failures, rng) if failures else inf):
                await self._rules_changed.wait()
            self._rules_changed = trio.Event()
            try:
                services = await self._tracked(self._services())
                if services and self._listener is None:
                    self._listener = await trio.to_thread.run_sync(Listener, self._netns, limiter=self._limiter)
                    self._filter = RetryFilter(engine, self._listener.slot, self._netns)
                    nursery.start_soon(self._listen, self._listener)
                    nursery.start_soon(self._sample, self._listener.samples)
                    nursery.start_soon(self._keep_checks, self._listener.checks)
                    nursery.start_soon(self._in_thread, partial(load_module, self._netns))
                await self._write_rules(services)
            except HostSetupError as error:
                failures += 1
                self._report(STEP, error)
            else:
                failures = 0
                self._problems.clear(STEP)
            if not self._rules_changed.is_set():
                self._rules_written.set()

    def _services(self) -> frozenset[RawEndpoint]:
        """What the rules are to report."""
        tcp = ((key.address, key.port) for key in self._served if key.protocol is Protocol.TCP)
        udp = ((key.address, key.port) for key in self._served if key.protocol is Protocol.UDP)
        datagrams = {DATAGRAMS[family_of(address)] for address, _ in self._udp.keys() & udp}
        # A stand-in keeps our hooks while the only service is left out. Removing one would drop all queued packets of the host.
        datagrams |= {DATAGRAMS[6 if family == IPV6 else 4] for _, family in self._chances.dead_services}
        return frozenset(self._chances.reported().intersection(tcp) | datagrams)

    async def _tracked(self, services: frozenset[RawEndpoint]) -> frozenset[RawEndpoint]:
        """The services, or none if rules could not see their connections."""
        was_untracked, read = self._is_untracked, partial(read_sysctl, _CONNTRACK, self._netns)
        self._is_untracked = bool(services) and await trio.to_thread.run_sync(read, limiter=self._limiter) == "0"
        if self._is_untracked and not was_untracked:
            self._announce("second_chance", STEP, _UNTRACKED)
        return frozenset() if self._is_untracked else services

    async def _write_rules(self, services: frozenset[RawEndpoint]) -> None:
        is_audit, self._must_audit = self._must_audit, False
        if self._filter is not None:
            if is_audit:
                await self._in_thread(self._filter.audit)
            await self._in_thread(partial(self._filter.set_to, services))

    # The reports

    async def _listen(self, listener: Listener) -> NoReturn:
        while True:
            with trio.move_on_at(self._chances.due):
                await trio.lowlevel.wait_readable(listener)
            for failure in listener.receive():
                if not self._hold(failure) and failure.packet is not None:
                    listener.decide(failure.packet, passes=True)
            self._follow_news()
            await trio.sleep(_READ_PAUSE_SECONDS)

    async def _sample(self, reader: SampleReader) -> NoReturn:
        read = partial(self._read_samples, reader)
        self._prober.sample_readers.append(read)
        try:
            while True:
                await trio.lowlevel.wait_readable(reader)
                read()
                self._prober.review_samples()
                await trio.sleep(_SAMPLE_PAUSE_SECONDS)
        finally:
            self._prober.sample_readers.remove(read)

    def _read_samples(self, reader: SampleReader) -> None:
        outliers, now, overflows = self._prober.outliers, trio.current_time(), reader.overflows
        segments = reader.receive()
        if now > outliers.due + _STALL_SECONDS:
            outliers.samples.lose_track(self._sampled_at)
        outliers.note(segments, now)
        for segment in segments:
            if segment.kind in {SegmentKind.UNREACHABLE, SegmentKind.ABSENT}:
                note_refusal(*segment.sender)
        if reader.overflows > overflows:
            outliers.samples.lose_track(self._sampled_at)
        self._sampled_at = now

    def _hold(self, failure: Failure) -> bool:
        """Pass a report on; return whether its packet waits for a decision."""
        attempt, packet, is_icmp = failure
        if attempt is None:
            return False
        if packet is None:
            note = self._chances.turned_away if is_icmp else self._chances.unanswered
            note(attempt, trio.current_time())
            return False
        return self._chances.refused(attempt, packet, trio.current_time(), is_icmp=is_icmp)

    def _follow_news(self) -> None:
        # Hundreds of probes may end together, and each search for stale flows visits every backend that has gone out.
        if self._flows.is_waiting:
            self._flows_changed.set()
        self._settle()

    def _settle(self) -> None:
        if self._listener is not None:
            dead_services = self._chances.dead_services
            for packet, passes in self._chances.settle(trio.current_time()):
                self._listener.decide(packet, passes=passes)
            if self._chances.dead_services != dead_services:
                self._rules_changed.set()
            self._prober.wake()
        self._nudge()
        if self._chances.untold:
            self._retried.set()

    def _nudge(self) -> None:
        """Send the nudges that are due. Their carriers wake :meth:`_listen`, which then sends the next ones."""
        nudges = self._chances.take_nudges(trio.current_time())
        if nudges and self._listener is not None:
            self._listener.carriers.send(nudges)

    async def _tell(self) -> NoReturn:
        """Emit an event for each backend whose connections were retried, a few at a time. The counters have them all."""
        while True:
            await self._retried.wait()
            await trio.sleep(_TELL_SECONDS)
            self._retried = trio.Event()
            for backend, count in self._chances.untold.most_common(_TOLD_MAX):
                text = f"{counted(count, 'connection')} to {backend} got a second chance"
                self._emit("second_chance", text, {"backend": str(backend), "connections": count})
            self._chances.untold.clear()

    # Conntrack

    def _find_stale_flows(self) -> None:
        self._flows.confirm(self._prober.states.has_met_failure, trio.current_time())
        if self._flows.stale:
            self._flows_changed.set()

    async def _delete_stale_flows(self) -> NoReturn:
        while True:
            await self._flows_changed.wait()
            self._flows_changed = trio.Event()
            self._flows.confirm(self._prober.states.has_met_failure, trio.current_time())
            work, self._flows.stale = self._flows.stale, {}
            for family, stale in work.items():
                try:
                    deleted = await trio.to_thread.run_sync(self._delete, family, stale, limiter=self._limiter)
                except HostSetupError as error:
                    self._report("conntrack", error)
                    continue
                self._problems.clear("conntrack")
                for flow in deleted:
                    self._chances.moved(Attempt(flow.client, flow.server), flow.target, trio.current_time())
            self._settle()

    def _delete(self, family: int, stale: StaleFlows) -> list[Flow]:
        flows = find_flows(family, Protocol.TCP, stale.__contains__, stale.services, unanswered=True, netns=self._netns)
        return delete_flows(flows, unanswered=True, netns=self._netns)

    async def _keep_checks(self, reader: SampleReader) -> NoReturn:
        while True:
            await trio.lowlevel.wait_readable(reader)
            connections = [(reset.sender, reset.receiver) for reset in reader.receive()]
            try:
                await self._in_thread(partial(keep_reset_handshakes, connections, self._netns))
            except HostSetupError as error:
                self._report(_CHECKS_STEP, error)
            else:
                self._problems.clear(_CHECKS_STEP)
            await trio.sleep(_CHECK_PAUSE_SECONDS)

    async def _in_thread(self, work: Callable[[], object]) -> None:
        await trio.to_thread.run_sync(work, limiter=self._limiter)

    def _report(self, step: str, error: HostSetupError) -> None:
        if reason := self._problems.note(step, error):
            self._announce("host", step, reason)

    def _announce(self, kind: str, step: str, text: str) -> None:
        self._emit(kind, ": ".join(filter(None, (self._name, step, text))), {"namespace": self._name})


def _is_watched_udp(vip: VIP) -> bool:
    return vip.key.protocol is Protocol.UDP and is_watched(vip)


def _follow(
    services: dict[RawEndpoint, VIPKey],
    before: Mapping[VIPKey, Resolution],
    after: Mapping[VIPKey, Resolution],
    is_wanted: Callable[[VIP], bool],
) -> bool:
    """Apply a change of some resolutions to the wanted VIPs by their services, and return whether those have changed."""
    old, new = (
        {
            (service.key.address, service.key.port): key
            for key, resolution in some.items()
            if is_wanted(resolution.vip)
            for service, _ in resolution.services
        }
        for some in (before, after)
    )
    for endpoint in old:
        del services[endpoint]
    services |= new
    return old != new
