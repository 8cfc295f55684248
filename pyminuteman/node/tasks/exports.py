"""Keeps the routes of ``host.export`` by the rules of :mod:`pyminuteman.controller.exports`.

A review follows each change of the services at those addresses, and of this node's drain. It is repeated after a second while
something is in doubt. Otherwise an audit asks one backend, looks at the host's settings and firewall, and repairs the routes.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from math import inf
from random import Random
from typing import Final, NamedTuple, NoReturn

import trio

from pyminuteman.controller import exports as rules
from pyminuteman.controller.exports import Answer, Export, ExportState, ExportVerdict, Question, ServiceInUse
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.controller.operators.drain_reports import export_entries
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.exported_routes import read_exported, write_exported
from pyminuteman.host.floating.forwarding import MAKES_A_ROUTER, why_not_forwarding
from pyminuteman.host.interfaces.links import Links
from pyminuteman.host.kernel_calls.conntrack import find_flows
from pyminuteman.host.trace.outside import Way, way_from_routers
from pyminuteman.ipvs import Protocol, ServiceKey
from pyminuteman.node.tasks.export_checks import look_up
from pyminuteman.node.tasks.export_firewall import ExportFirewall
from pyminuteman.node.tasks.export_probes import ask_backend, ask_by_tcp, ask_in_turn, ask_readiness
from pyminuteman.vips.resolution import Resolution

_DOUBT_SECONDS: Final = 1.0
_AUDIT_SECONDS: Final = 3.0
_REST_SECONDS: Final = 0.1
"""A look at the services reads all VIPs, so a busy control loop does not cause one for each of its rounds."""
_ISOLATION_SECONDS: Final = 10.0
"""A node that can receive but not send gets a link now and then, and loses it again."""
_LEAVE_SECONDS: Final = 1.0
"""How long the host goes on serving after its last withdrawal, while the routers learn of it."""


class _Inputs(NamedTuple):
    """What the control loop knows. ``services`` is by address, and None before the kernel's table has been read."""

    services: dict[str, list[ServiceInUse]] | None
    is_drained: bool
    is_isolated: bool = False


class Exports:
    """The exported addresses of a node. ``drains`` returns whether its drain withdraws them. For use in its trio loop."""

    def __init__(
        self,
        runner: NodeRunner,
        addresses: Sequence[str],
        left: frozenset[str],
        drains: Callable[[], bool],
        is_isolated: Callable[[], bool],
    ) -> None:
        self._runner, self._drains, self._is_isolated = runner, drains, is_isolated
        self._reconciler = runner.reconcilers[""]
        rng = Random()  # noqa: S311 - it only spreads the questions
        self._exports = {address: Export(address, rng, was_exported=address in left) for address in addresses}
        self._shown = {address: export.verdict for address, export in self._exports.items()}
        """What is true of the kernel's routes. A verdict is shown only once it has been written."""
        self._keys: tuple[frozenset[ServiceKey] | None, dict[str, list[ServiceKey]]] = None, {}
        self._inputs = _Inputs(None, is_drained=False)
        self._resolutions: dict[ServiceKey, Resolution] = {}
        self._isolated_until = -inf
        self._firewall = ExportFirewall(self._wake)
        self._changed = trio.Event()
        self._reviewing = trio.CancelScope()
        self._writing = trio.Lock()
        self._error = ""

    # For the status and for drains

    def status(self) -> dict[str, ExportVerdict]:
        return dict(self._shown)

    def problems(self) -> Iterator[tuple[str, str]]:
        if self._error:
            yield "host", f"host.export: {self._error}"
        for address, verdict in self._shown.items():
            if verdict.state.is_fault and verdict.state is not ExportState.ERROR:
                yield "host", _sentence(address, verdict)
        for key, cause in self._firewall.confirmed.items():
            if self._shown[key.address] == rules.EXPORTED:
                yield "host", f"{key.address} is exported for its other VIPs, but {cause}"

    def entries(self) -> dict[str, bytes]:
        """The entries that tell the other nodes which addresses this one exports."""
        exported = [address for address, verdict in self._shown.items() if verdict == rules.EXPORTED]
        return export_entries(exported, are_drainable=self._drains())

    def holds_up_drain(self) -> bool:
        return self._drains() and rules.EXPORTED in self._shown.values()

    # Running

    async def run(self) -> None:
        with self._reviewing:
            await self._runner.ready.wait()
            self._look()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._firewall.run)
                nursery.start_soon(self._watch, self._reconciler.wait_synced)
                nursery.start_soon(self._watch, self._runner.wait_refreshed)  # a drain need not change the table
                while True:
                    self._changed = trio.Event()
                    is_in_doubt = await self._review()
                    with trio.move_on_after(_DOUBT_SECONDS if is_in_doubt else _AUDIT_SECONDS):
                        await self._changed.wait()
                    self._look()

    async def repair(self) -> None:
        """Write the routes again, without asking any backend."""
        await self._write()

    async def leave(self) -> None:
        """Withdraw all addresses for good, and give the routers a moment."""
        self._reviewing.cancel()
        had_routes, now = rules.EXPORTED in self._shown.values(), trio.current_time()
        for export in self._exports.values():
            export.follow(rules.STOPPING, began=now, now=now)
        with trio.CancelScope(shield=True):  # nobody would withdraw them later, and the socket has a time limit
            await self._write()
        if had_routes:
            await trio.sleep(_LEAVE_SECONDS)

    async def _watch(self, wait: Callable[[], Awaitable[None]]) -> NoReturn:
        while True:
            await wait()
            await trio.sleep(_REST_SECONDS)
            self._look()

    def _look(self) -> None:
        is_drained = self._drains() and self._runner.store.me in self._runner.controller.overrides.node_drains
        before, self._inputs = self._inputs, _Inputs(self._services(), is_drained, self._counts_as_isolated())
        if before != self._inputs:
            self._wake()

    def _counts_as_isolated(self) -> bool:
        now = trio.current_time()
        still_counts = now < self._isolated_until
        if not self._is_isolated():
            return still_counts
        if still_counts or rules.EXPORTED in self._shown.values():  # a host that boots must not wait for that time
            self._isolated_until = now + _ISOLATION_SECONDS
        return True

    def _wake(self) -> None:
        self._changed.set()

    def _services(self) -> dict[str, list[ServiceInUse]] | None:
        reconciler = self._reconciler
        if reconciler.status.last_sync_at is None:
            return None
        if reconciler.served is not self._keys[0]:
            self._keys = reconciler.served, {address: [] for address in self._exports}
            for key in reconciler.served:
                if key.address in self._exports:
                    self._keys[1][key.address].append(key)
        self._resolutions = rules.resolutions_at(self._exports, self._runner.state.resolutions.values())
        return {
            address: [rules.service_in_use(key, reconciler.table, self._resolutions.get(key)) for key in keys]
            for address, keys in self._keys[1].items()
        }

    async def _review(self) -> bool:
        """Decide on all addresses, and write their routes. Return whether to do so again soon."""
        services, is_drained, is_isolated = self._inputs
        doubts: list[bool] = []
        if services is not None and not is_drained:
            self._firewall.review(_ways(chain.from_iterable(services.values())))

        async def review(export: Export, own: Sequence[ServiceInUse]) -> None:
            if not export.is_exported:
                await self._firewall.wait_read()
            began = trio.current_time()
            export.begin(began, is_isolated=is_isolated)
            passing, cause = rules.past_firewall(
                own, self._firewall.confirmed if export.is_exported else self._firewall.blocked
            )
            verdict = ExportVerdict(ExportState.FIREWALL, cause) if cause else await self._judge(export, passing)
            if verdict == rules.NO_ANSWER and not self._has_only(export.address, own):
                verdict = None  # the silence was that of former backends, and the next review follows at once
            export.follow(verdict, began=began, now=trio.current_time())
            doubts.append(bool(cause or export.questions(passing)) or export.is_waiting)
            doubts.append(is_isolated and bool(_without_handshake(passing)))  # only the counters may show a fault

        async with trio.open_nursery() as nursery:
            for address, export in self._exports.items():
                if is_drained:
                    export.follow(rules.DRAINED, began=trio.current_time(), now=trio.current_time())
                elif services is not None:
                    nursery.start_soon(review, export, services[address])
        await self._write()
        if is_drained:
            return False
        return any(doubts) or self._firewall.blocked != self._firewall.confirmed

    async def _judge(self, export: Export, services: Sequence[ServiceInUse]) -> ExportVerdict | None:
        questions, answers = export.questions(services), {}
        await self._count_replies(export, services)
        if questions:
            answers = await ask_in_turn(questions, partial(self._ask, export, services))
        elif routine := export.routine_question(services):
            export.take_routine_answer(routine, await ask_by_tcp(routine), services)
        if export.questions(services):  # the counters lag, so replies from before a fault must not be left for the next review
            await self._count_replies(export, services)
        # Listing the flows of a busy host is expensive.
        if (self._inputs.is_isolated or Answer.SILENT in answers.values()) and (keys := _without_handshake(services)):
            export.replies.follow_flows(await trio.to_thread.run_sync(_flows_of, keys), trio.current_time())
        verdict = export.judge(services, answers)
        if verdict != rules.EXPORTED:
            return verdict
        forwards = not all(question.is_routed for service in services for question in service.backends + service.spares)
        return await trio.to_thread.run_sync(partial(_verdict_of_host, export.address, forwards=forwards))

    async def _ask(self, export: Export, services: Sequence[ServiceInUse], question: Question) -> Answer:
        checked = look_up(question, self._resolutions.get(question.service), self._runner.controller.steering)
        answer = await ask_backend(question, checked.proof)
        if export.is_exported:
            return answer  # a check may be wrong, so it takes no route away
        if not export.shows_that_it_works(question, answer, services):
            return answer
        objection = await ask_readiness(checked)
        if objection is Answer.UNCHECKED and not export.waits_for_checks:
            return answer
        return objection or answer

    async def _count_replies(self, export: Export, services: Sequence[ServiceInUse]) -> None:
        keys = _without_handshake(services)
        found = await self._reconciler.packed_statistics(keys) if keys else {}
        export.replies.follow({key: service.counters for key, service in found.items()}, trio.current_time())

    def _has_only(self, address: str, asked: Sequence[ServiceInUse]) -> bool:
        """Whether no backend has come into use at an address since these services were read."""
        present = (self._inputs.services or {}).get(address, ())
        known = {question for service in asked for question in service.backends}
        return all(known.issuperset(service.backends) for service in present)

    async def _write(self) -> None:
        async with self._writing:
            verdicts = {address: export.verdict for address, export in self._exports.items()}
            wanted = frozenset(address for address, verdict in verdicts.items() if verdict == rules.EXPORTED)
            present, self._error = await trio.to_thread.run_sync(_converge, wanted)
            if present is None:
                return
            for address, verdict in verdicts.items():
                if address in present:
                    self._show(address, rules.EXPORTED)
                else:
                    self._show(address, ExportVerdict(ExportState.ERROR, self._error) if address in wanted else verdict)

    def _show(self, address: str, verdict: ExportVerdict) -> None:
        if verdict != self._shown[address]:
            if rules.EXPORTED in {verdict, self._shown[address]}:
                self._runner.publish()
            self._shown[address] = verdict
            data = {"address": address, "export": verdict.state.value}
            self._runner.events.emit("host", _sentence(address, verdict), data)


def _ways(services: Iterable[ServiceInUse]) -> dict[ServiceKey, Way]:
    ways = {}
    for serving in filter(None, (service.serving for service in services)):
        backends = [question.backend for question in serving]
        ways[serving[0].service] = way_from_routers(backends, is_routed=serving[0].is_routed)
    return ways


def _without_handshake(services: Iterable[ServiceInUse]) -> list[ServiceKey]:
    """The services whose servers need not answer our questions, and whose replies pass this host."""
    firsts = [service.backends[0] for service in services if service.backends]
    return [first.service for first in firsts if first.service.protocol is not Protocol.TCP and not first.is_routed]


def _flows_of(keys: Iterable[ServiceKey]) -> dict[ServiceKey, dict[object, bool]]:
    """The clients of each service that conntrack can list, and whether each has had a reply. This blocks."""
    found: dict[ServiceKey, dict[object, bool]] = {}
    for key in keys:
        assert key.protocol is not None  # an exported address has no firewall mark
        with suppress(HostSetupError):
            flows = find_flows(key.family, key.protocol, lambda _: True, [(key.address, key.port)], unanswered=False)
            found[key] = {flow.client: flow.has_reply for flow in flows}
    return found


def _sentence(address: str, verdict: ExportVerdict) -> str:
    return f"{address} is exported" if verdict == rules.EXPORTED else f"{address} is not exported, because {verdict.reason}"


def _verdict_of_host(address: str, *, forwards: bool) -> ExportVerdict | None:
    """Whether the host is set up for outside clients of an address; None if that cannot be read. This blocks.

    ``forwards`` says that replies pass through this host, which those of routed servers do not.
    """
    try:
        if forwards and (reason := why_not_forwarding(address)):
            cause, _, fix = reason.partition(". ")
            return ExportVerdict(ExportState.NOT_FORWARDING, f"{cause}. {MAKES_A_ROUTER}. {fix}")
        with Links() as links:
            return rules.EXPORTED if links.is_local(address) else rules.NOT_LOCAL
    except HostSetupError:
        return None


def _converge(wanted: frozenset[str]) -> tuple[frozenset[str] | None, str]:
    """Write the routes. Return the addresses that have one, if that is known, and the error. This blocks."""
    try:
        write_exported(wanted)
    except HostSetupError as error:
        try:
            return read_exported(), error.reason
        except HostSetupError:
            return None, error.reason
    return wanted, ""
