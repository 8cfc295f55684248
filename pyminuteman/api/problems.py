"""States of a node, its sources and its kernel tables, and the problem list. Pure."""

from __future__ import annotations

import shlex
from typing import Final

from pyminuteman.api import schema
from pyminuteman.controller.kernel.status import KernelStatus
from pyminuteman.controller.status import Observation, RunnerStatus
from pyminuteman.kv.store import NO_NEIGHBOUR, NOT_COMPARED
from pyminuteman.strings import abbreviate
from pyminuteman.vips.policy import Refusal, RefusalReason
from pyminuteman.vips.resolution import Reason

KERNEL_STATES: Final = ("waiting", "running", "held", "failing")
_MAX_PROBLEMS: Final = 100
_MAX_KERNELS: Final = 10
"""Limit on namespaces listed: containers tend to fail together and would crowd out other problems."""
_REMEDIES: Final = {
    RefusalReason.NO_RULE: "Add a [[policy.rule]] for that source",
    RefusalReason.DENIED_ADDRESS: "Choose another address for the VIP",
    RefusalReason.ADDRESS: (
        "Add its network to ipvs.managed on every node. A source of labels, a source that only other nodes have, and any source "
        "under a policy with its own rules need the network in the vip_networks of a [[policy.rule]]"
    ),
    RefusalReason.NAME: "Set names = true in the source's [[policy.rule]]",
    RefusalReason.NO_NAME: "Choose a name of letters, digits and dashes",
    RefusalReason.PORT: "Add the port to the ports of the source's [[policy.rule]]",
    RefusalReason.QUARANTINED: "Remove the VIP from one of the two, or choose another address or name",
    RefusalReason.DENIED_BACKEND: "Use an address at which other hosts can reach the backend",
    RefusalReason.GUARDED_PORT: "Use another port, or take this one out of policy.guarded_ports",
    RefusalReason.BACKEND: "Add its network to the backend_networks of the source's [[policy.rule]]",
}


def source_state(runner: RunnerStatus) -> str:
    """A source's state: ``waiting`` for its first reading, ``stale`` (silent too long), ``failing`` or ``good``."""
    if runner.state is None:
        return "failing" if runner.status.reason else "waiting"
    if runner.stale:
        return "stale"
    return "failing" if runner.status.reason else "good"


def kernel_state(kernel: KernelStatus) -> str:
    """A kernel table's state: one of :data:`KERNEL_STATES`."""
    if kernel.held:
        return "held"
    if kernel.error:
        return "failing"
    return "waiting" if kernel.last_sync_at is None else "running"


def node_state(observation: Observation) -> str:
    """The node's state: ``held``, ``waiting`` for the first sync of the host's own table, ``degraded`` or ``running``."""
    if any(kernel.held for kernel in observation.kernels):
        return "held"
    own = [kernel for kernel in observation.kernels if not kernel.namespace]
    if not observation.kernels or any(kernel_state(kernel) == "waiting" for kernel in own):
        return "waiting"
    return "degraded" if problems(observation) else "running"


def problems(observation: Observation) -> list[schema.Problem]:
    """The node's problems, worst first."""
    entries: list[tuple[str, str]] = []
    troubled = [kernel for kernel in observation.kernels if kernel.held or kernel.error]
    for kernel in troubled[:_MAX_KERNELS]:
        where = f"namespace {kernel.namespace}: " if kernel.namespace else ""
        if kernel.held:
            entries.append(("held_back", f"{where}held back: the plan would remove {kernel.held}"))
        if kernel.error:
            entries.append(("sync_failed", f"{where}{kernel.error}"))
    if (more := len(troubled) - _MAX_KERNELS) > 0:
        entries.append(("sync_failed", f"{more} more network namespaces fail, or hold changes back"))
    entries += [("failed_open", str(service)) for service in observation.desired.failed_open]
    if observation.isolation:
        entries.append(("isolated", f"this node hears nobody: {observation.isolation}"))
    if observation.store.problem and not (observation.isolation and observation.store.problem in {NOT_COMPARED, NO_NEIGHBOUR}):
        entries.append(("store", observation.store.problem))
    for runner in observation.runners:
        state = source_state(runner)
        if state in {"stale", "failing"}:
            entries.append((f"source_{state}", f"source {runner.name}: {runner.status.reason or 'it does not answer'}"))
        left_out = 0 if runner.state is None else len(runner.state.problems)
        if left_out:
            entries.append(("source_problem", f"source {runner.name}: {left_out} left out, such as {_first_problem(runner)}"))
    entries += [("host", f"{step.step}: {step.reason}") for step in observation.host if not step.ok]
    entries += _ejections(observation)
    entries += _orphans(observation)
    entries += _publishing_problems(observation)
    entries += [("unaddressed", f"{name} has no address: {why}") for name, why in observation.desired.unaddressed.items()]
    return [schema.Problem(kind, text) for kind, text in entries[:_MAX_PROBLEMS]]


def explain_refusal(refusal: Refusal) -> str:
    """What the policy has refused, why, and what allows it."""
    what = f"{refusal.vip}" if refusal.backend is None else f"backend {refusal.backend} of {refusal.vip}"
    detail = f" ({refusal.detail})" if refusal.detail else ""
    return f"{what}, from the source {refusal.claimant[0]}, is refused: {refusal.reason}{detail}. {_REMEDIES[refusal.reason]}"


def _ejections(observation: Observation) -> list[tuple[str, str]]:
    """The backends that only this host's connections show to be bad, so that no check will point anybody to them."""
    if all(probe.healthy for probe in observation.probes.values()):
        return []
    ejected = sorted({one.backend for one in observation.desired.exclusions if one.reason is Reason.EJECTED})
    if not ejected:
        return []
    text = (
        f"this host cannot connect to {abbreviate(ejected)}, and no health check reports that. Look at the server, and at firewalls "
        "and routes on the way; 'minuteman backends --out' has the errors"
    )
    return [("ejected", text)]


def _orphans(observation: Observation) -> list[tuple[str, str]]:
    """One problem for each dead node whose claims are kept."""
    by_node: dict[str, set[str]] = {}
    for claim in observation.orphans:
        by_node.setdefault(claim.node, set()).add(str(claim.vip.key))
    names, entries = observation.names(), []
    for node, vips in sorted(by_node.items()):
        text = (
            f"{names(node)} is down, and no other node claims what it claimed of {abbreviate(sorted(vips))}. That is kept for as long "
            f"as its backends answer. Claim it on another node, or remove it with: minuteman members forget {shlex.quote(names(node))}"
        )
        entries.append(("orphaned", text))
    return entries


def _publishing_problems(observation: Observation) -> list[tuple[str, str]]:
    """Unreadable entries and unpublished VIPs. Health faults are omitted: they are transient while a host is new."""
    entries: list[tuple[str, str]] = []
    names = observation.names()
    for kind in ("claim", "mark"):
        first = next((fault for fault in observation.faults.shown if fault.kind == kind), None)
        if first is not None:
            whose = f" of {names(first.node)}" if first.node else ""
            text = f"{observation.faults.counts[kind]} {kind}s cannot be read, such as {first.key}{whose}: {first.reason}"
            entries.append(("unreadable", text))
    if observation.faults.unpublished:
        vip, reason = next(iter(observation.faults.unpublished.items()))
        entries.append(
            ("untold", f"{len(observation.faults.unpublished)} VIPs are not published completely, such as {vip}: {reason}")
        )
    return entries


def _first_problem(runner: RunnerStatus) -> str:
    return str(runner.state.problems[0]) if runner.state is not None else ""
