"""Keeps the routes of ``host.export`` by the rules of :mod:`pyminuteman.controller.exports`.

A review follows each change of the services at those addresses, and of this node's drain. It is repeated after a second while
something is in doubt. Otherwise only an audit looks at the host's settings, and repairs the routes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Final, NamedTuple, NoReturn

import trio

from pyminuteman.controller import exports as rules
from pyminuteman.controller.exports import Export, ExportState, ExportVerdict, ServiceInUse
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.exported_routes import read_exported, write_exported
from pyminuteman.host.floating.forwarding import MAKES_A_ROUTER, why_not_forwarding
from pyminuteman.host.interfaces.links import Links
from pyminuteman.ipvs import ServiceKey
from pyminuteman.node.tasks.export_probes import ask_in_turn

_DOUBT_SECONDS: Final = 1.0
_AUDIT_SECONDS: Final = 10.0
_REST_SECONDS: Final = 0.1
"""A look at the services reads all VIPs, so a busy control loop does not cause one for each of its rounds."""
_LEAVE_SECONDS: Final = 1.0
"""How long the host goes on serving after its last withdrawal, while the routers learn of it."""


class _Inputs(NamedTuple):
    """What the control loop knows. ``services`` is by address, and None before the kernel's table has been read."""

    services: dict[str, list[ServiceInUse]] | None
    is_drained: bool


class Exports:
    """The exported addresses of a node. ``drains`` returns whether its drain withdraws them. For use in its trio loop."""

    def __init__(self, runner: NodeRunner, addresses: Sequence[str], left: frozenset[str], drains: Callable[[], bool]) -> None:
        self._runner, self._drains = runner, drains
        self._reconciler = runner.reconcilers[""]
        rng = Random()  # noqa: S311 - it only spreads the questions
        self._exports = {address: Export(address, rng, was_exported=address in left) for address in addresses}
        self._shown = {address: export.verdict for address, export in self._exports.items()}
        """What is true of the kernel's routes. A verdict is shown only once it has been written."""
        self._keys: tuple[frozenset[ServiceKey] | None, dict[str, list[ServiceKey]]] = None, {}
        self._inputs = _Inputs(None, is_drained=False)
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

    def holds_up_drain(self) -> bool:
        return self._drains() and rules.EXPORTED in self._shown.values()

    # Running

    async def run(self) -> None:
        with self._reviewing:
            await self._runner.ready.wait()
            self._look()
            async with trio.open_nursery() as nursery:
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
        before, self._inputs = self._inputs, _Inputs(self._services(), is_drained)
        if before != self._inputs:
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
        resolutions = self._runner.state.resolutions.values()
        failing, spares = rules.failing_open(resolutions), rules.spare_backends(resolutions, self._exports)
        return {
            address: rules.services_in_use(keys, reconciler.table, failing, spares) for address, keys in self._keys[1].items()
        }

    async def _review(self) -> bool:
        """Decide on all addresses, and write their routes. Return whether to do so again soon."""
        (services, is_drained), began = self._inputs, trio.current_time()
        doubts: list[bool] = []

        async def review(export: Export, own: Sequence[ServiceInUse]) -> None:
            questions = export.questions(own)
            verdict = export.judge(own, await ask_in_turn(questions) if questions else {})
            if verdict == rules.EXPORTED:
                forwards = not all(question.is_routed for service in own for question in service.backends + service.spares)
                verdict = await trio.to_thread.run_sync(partial(_verdict_of_host, export.address, forwards=forwards))
            elif questions and not self._has_only(export.address, own):
                verdict = None  # the silence was that of former backends, and the next review follows at once
            export.follow(verdict, began=began, now=trio.current_time())
            doubts.append(bool(questions) or export.is_waiting)

        async with trio.open_nursery() as nursery:
            for address, export in self._exports.items():
                if is_drained:
                    export.follow(rules.DRAINED, began=began, now=began)
                elif services is not None:
                    nursery.start_soon(review, export, services[address])
        await self._write()
        return any(doubts)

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
            self._shown[address] = verdict
            data = {"address": address, "export": verdict.state.value}
            self._runner.events.emit("host", _sentence(address, verdict), data)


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
