"""Problems of VIPs: refused claims, and backends that do not work. Pure."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from math import inf
from typing import Final

from pyminuteman._util.strings import abbreviate, counted
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.health.results import Obstacle
from pyminuteman.ipvs import ForwardingMethod
from pyminuteman.membership import MemberStatus, Record
from pyminuteman.views.problems.wording import LISTED_MAX, Found, forget_command, rest
from pyminuteman.views.vip_state import is_failure, vip_state
from pyminuteman.vips.choosing.standing import Finder
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPSettings
from pyminuteman.vips.naming.names import vip_name
from pyminuteman.vips.policy import Refusal, RefusalReason
from pyminuteman.vips.ports import ftp_warning, overlaps
from pyminuteman.vips.resolution import Exclusion, Reason, Resolution
from pyminuteman.vips.shown import with_title
from pyminuteman.vips.table.failures import count_working, explained
from pyminuteman.vips.table.slow_start import kernel_scheduler
from pyminuteman.vips.table.state_times import VIPTimes

_REMEDIES: Final = {
    RefusalReason.NO_RULE: "Add a [[policy.rule]] for that source",
    RefusalReason.DENIED_ADDRESS: "Choose another address for the VIP",
    RefusalReason.NAME: "Set names = true in the source's [[policy.rule]]",
    RefusalReason.NO_NAME: "Choose a name of letters, digits and dashes",
    RefusalReason.PORT: "Add the port to the ports of the source's [[policy.rule]]",
    RefusalReason.NOT_FLOATING: "Remove that setting, or give the VIP an address of host.floating",
    RefusalReason.QUARANTINED: "Remove the VIP from one of the two, or choose another address or name",
    RefusalReason.DENIED_BACKEND: "Use an address at which other hosts can reach the backend",
    RefusalReason.GUARDED_PORT: "Use another port, or take this one out of policy.guarded_ports",
    RefusalReason.BACKEND: "Add its network to the backend_networks of the source's [[policy.rule]]",
}
ADD_NETWORK: Final = "Add its network to ipvs.managed"
_UNKNOWN_TIMES: Final = VIPTimes(0.0)
_OR_FLOAT: Final = "or a LAN address to host.floating"


def explain_refusal(refusal: Refusal) -> str:
    """What the policy has refused, why, and what allows it."""
    what = f"{refusal.vip}" if refusal.backend is None else f"backend {refusal.backend} of {refusal.vip}"
    return f"{what}, from the source {refusal.claimant[0]}, is refused: {_reason_and_remedy(refusal)}"


def _reason_and_remedy(refusal: Refusal) -> str:
    detail = f" ({refusal.detail})" if refusal.detail else ""
    if refusal.reason is not RefusalReason.ADDRESS:
        return f"{refusal.reason}{detail}. {_REMEDIES[refusal.reason]}"
    if refusal.allows_no_address:  # as for labels by default, where ipvs.managed alone would not help
        return (
            "that source may not choose addresses. Use a name, or set the vip_networks of a [[policy.rule]]. "
            "Rules replace the default: cover all sources"
        )
    return f"its address is out of range{detail}. {ADD_NETWORK} and any vip_networks everywhere, {_OR_FLOAT}"


def troubled_vips(observation: Observation) -> list[tuple[str, VIPKey, Resolution]]:
    """The VIPs that lack backends, each with its state: first those that are ``out``, then the ``degraded`` ones."""
    by_state: dict[str, list[tuple[str, VIPKey, Resolution]]] = {"out": [], "degraded": []}
    for key, resolution in _incomplete(observation):
        state = _state(observation, resolution)
        if state in by_state:
            by_state[state].append((state, key, resolution))
    return by_state["out"] + by_state["degraded"]


def idle_vips(observation: Observation) -> list[Resolution]:
    """The VIPs whose source has no backend ready, and that no client asks for. A service may be scaled to zero on purpose."""
    return [resolution for _, resolution in _incomplete(observation) if _state(observation, resolution) == "empty"]


def _incomplete(observation: Observation) -> list[tuple[VIPKey, Resolution]]:
    resolutions = observation.desired.resolutions.items()
    return [(key, row) for key, row in resolutions if row.exclusions or row.failed_open or not row.vip.backends]


def _state(observation: Observation, resolution: Resolution) -> str:
    if resolution.failed_open:
        return "out"
    state = vip_state(resolution)
    if state == "empty" and observation.has_refused_lately(resolution.vip.key):
        return "out"
    return state


def shown_name(vip: VIP) -> str:
    """A VIP's name or address, with its title."""
    return with_title(vip_name(vip.key) or vip.key, vip.settings.title)


def shortage(resolution: Resolution) -> str:
    """What a VIP lacks, as the rest of a sentence that begins with its name."""
    total, working = len(resolution.vip.backends), count_working(resolution)
    if resolution.failed_open:
        return f" is down: {resolution.failed_open[0].cause}"
    if working:
        return f": {working} of {counted(total, 'backend')} in use"
    if not total:
        return " refuses its clients: its source has no backend that is ready"
    if total == 1:
        return " refuses its clients: its only backend is out"
    return f" refuses its clients: all {total} backends are out"


def _last_change(observation: Observation, vip: VIPKey) -> float:
    """When a backend of a VIP last went in or out."""
    times = observation.state_times.get(vip, _UNKNOWN_TIMES)
    return max(times.changed.values(), default=times.first)


def failed_open(observation: Observation) -> Found:
    """Services whose backends all fail."""
    services = sorted(observation.desired.failed_open, key=lambda service: -_last_change(observation, service.vip))
    for service in services[:LISTED_MAX]:
        vip = observation.desired.resolutions[service.vip].vip
        backends = vip.backends if service.reason is Reason.UNHEALTHY else ()
        findings = (observation.finding_of(service.vip, backend.key) for backend in backends)
        why = next((finding.words for finding in findings if finding.by is Finder.CHECK and finding.words), "")
        if service.reason is Reason.UNHEALTHY:  # connections may well work, and trace sends no request
            advice = "Repair the backends or correct the check; 'minuteman backends' shows each result"
        else:
            advice = "'minuteman trace' shows where its connections are lost"
        yield "failed_open", f"{service.explain(vip.settings.title, why)}. {advice}"
    yield from rest("failed_open", len(services), "services have no working backend; see 'minuteman backends'")


def of_claims(observation: Observation) -> Found:
    """What sources ask for, and this node does not serve as they ask."""
    alike: dict[tuple[RefusalReason, str], list[Refusal]] = {}
    for refusal in observation.judgement.refusals:
        alike.setdefault((refusal.reason, refusal.claimant[0]), []).append(refusal)
    for first, *others in list(alike.values())[:LISTED_MAX]:
        more = f". 'minuteman backends' lists {len(others):,} more like it" if others else ""
        yield "refused", explain_refusal(first) + more
    yield from rest("refused", len(alike), "kinds of claims are refused; see 'minuteman backends'")
    if unmanaged := observation.unmanaged:
        text = f"the policy allows {abbreviate(unmanaged)}, but this host does not serve that. {ADD_NETWORK}, {_OR_FLOAT}"
        yield "unmanaged", text
    if conflicts := observation.desired.conflicts:
        more = f", and there are {len(conflicts) - 1:,} more conflicts" if len(conflicts) > 1 else ""
        yield "conflict", f"{conflicts[0].describe(observation.names())}{more}. Give the VIP the same settings on all nodes"
    yield from _differing_copies(observation)
    for name, why in list(observation.desired.unaddressed.items())[:LISTED_MAX]:
        yield "unaddressed", f"{name} has no address: {why}. See names.ipv4_range and names.ipv6_range"
    yield from _missing_tags(observation)
    yield from _without_ops(observation)
    yield from _of_ports(observation)
    yield from _bouncing(observation)
    yield from _publishing(observation)


def of_backends(observation: Observation) -> Found:
    """Backends that take no connections although they should, and checks that cannot be run."""
    yield from _ejections(observation)
    troubled = [row for row in troubled_vips(observation) if row[2].services and not row[2].failed_open]
    troubled.sort(key=lambda row: (row[0] != "out", -_last_change(observation, row[1])))
    for _, key, resolution in troubled[:LISTED_MAX]:
        text = f"{shown_name(resolution.vip)}{shortage(resolution)}"
        failing = [exclusion for exclusion in resolution.exclusions if is_failure(exclusion)] or resolution.exclusions
        if failing:
            times = observation.state_times.get(key, _UNKNOWN_TIMES)
            newest = max(failing, key=lambda exclusion: times.of(exclusion.backend))
            yield "backends", f"{text}. {newest.backend}: {_described(observation, newest)}. See 'minuteman backends --out'"
        else:
            yield "backends", f"{text}. Start or repair an instance, or remove the VIP"
    yield from rest("backends", len(troubled), "VIPs lack backends; see 'minuteman backends --out'")
    checks = [*observation.health.items(), *((key, found.own) for (_, key), found in observation.verdicts.items() if found.own)]
    if unchecked := [(key, health.reason) for key, health in checks if health.obstacle is Obstacle.HOST_FAULT]:
        yield "check", f"{counted(len(unchecked), 'backend')} cannot be checked, such as {unchecked[0][0]}: {unchecked[0][1]}"
    yield from _late_checks(observation)


def _late_checks(observation: Observation) -> Found:
    late = int(observation.health_metrics.get("late", 0))
    if not late:
        return
    if observation.health_metrics.get("waiting"):
        cause = (
            "Too many checks run at once. Raise health.concurrency and the limit of open files, or shorten the checks' timeouts"
        )
    else:
        cause = (
            "This node lacks processor time. "
            "Give it more, or raise health.interval_seconds and the intervals of the VIPs' checks"
        )
    yield "check", f"the health checks of {counted(late, 'backend')} run late, so failures are noticed late. {cause}"


def _described(observation: Observation, exclusion: Exclusion) -> str:
    detail = explained(exclusion, observation.finding_of(exclusion.vip, exclusion.backend)).detail
    if exclusion.reason is Reason.LEFT and (host := observation.nodes_by_address().get(detail)) is not None:
        detail = f"to use its servers again, type: {forget_command(observation.names()(host.id))}"
    return f"{exclusion.reason} ({detail})" if detail else str(exclusion.reason)


def _missing_tags(observation: Observation) -> Found:
    """VIPs that prefer backends by a tag which this node does not have."""
    known = {"", "host", *(name for name, _ in observation.me.tags)}
    resolutions = observation.desired.resolutions.items()
    if vips := [
        (key, resolution.vip.settings.prefer) for key, resolution in resolutions if resolution.vip.settings.prefer not in known
    ]:
        text = f"{abbreviate([key for key, _ in vips])}: prefer = {vips[0][1]!r} has no effect here. Add that tag to node.tags"
        yield "prefer", text


def _without_ops(observation: Observation) -> Found:
    texts = [
        resolution.why_without_ops for resolution in observation.desired.resolutions.values() if resolution.why_without_ops
    ]
    for text in texts[:LISTED_MAX]:
        yield "ops", text
    yield from rest("ops", len(texts), "VIPs are served without their flag ops")


def _of_ports(observation: Observation) -> Found:
    resolutions = observation.desired.resolutions.values()
    special = [vip for resolution in resolutions if (vip := resolution.vip).settings.more_ports or vip.settings.persistence]
    if not special:
        return
    yield from (("ports", text) for text in islice(filter(None, map(ftp_warning, special)), LISTED_MAX))
    hosts = {vip.key.host for vip in special}
    beside = (resolution.vip for resolution in resolutions if resolution.vip.key.host in hosts)
    yield from (("conflict", str(overlap)) for overlap in islice(overlaps(beside), LISTED_MAX))


def _bouncing(observation: Observation) -> Found:
    """Routed VIPs whose servers are nodes. A packet keeps the VIP's address, so the server's own IPVS balances it again."""
    routed = [key for key, resolution in observation.desired.resolutions.items() if _may_bounce(resolution.vip.settings)]
    nodes = observation.nodes_by_address() if routed else {}
    bouncing = [key for key in routed if _has_two_nodes(observation.desired.resolutions[key].vip, nodes)]
    if bouncing:
        text = (
            f"{abbreviate(bouncing)}: several routed backends are on nodes, which balance each connection again "
            'and may send it to and fro. Give the VIP prefer = "host"'
        )
        yield "routing", text


def _may_bounce(settings: VIPSettings) -> bool:
    if settings.forward is ForwardingMethod.MASQUERADE:
        return False
    if settings.prefer == "host":
        return False  # a node keeps what it gets
    # Only fo lets all nodes choose alike. mh keeps a backend's last weight above 0, which a node that started later never saw.
    return kernel_scheduler(settings) != "fo"


def _has_two_nodes(vip: VIP, nodes: Mapping[str, Record]) -> bool:
    """Whether backends on two nodes can be in use at once. A backup is never used beside an ordinary backend."""
    on_nodes = [backend for backend in vip.backends if backend.weight and backend.address in nodes]
    places = {(backend.backup, nodes[backend.address].id) for backend in on_nodes}
    return any(count > 1 for count in Counter(is_backup for is_backup, _ in places).values())


def _ejections(observation: Observation) -> Found:
    """The backends that only this host's connections show to be bad, so that no check will point anybody to them."""
    if not observation.standings:
        return
    if ejected := sorted(
        {exclusion.backend for exclusion in observation.desired.exclusions if exclusion.reason is Reason.EJECTED}
    ):
        text = (
            f"this host cannot connect to {abbreviate(ejected)}, although no health check fails. "
            "Check the server, and the firewalls and routes on the way; 'minuteman backends --out' shows the errors"
        )
        yield "ejected", text


def _differing_copies(observation: Observation) -> Found:
    """VIPs whose definitions on live nodes do not list the same backends."""
    hosts = {address: str(record.id) for address, record in observation.nodes_by_address().items()}
    differing = []
    for claims in _live_definitions(observation).values():
        if all(claim.vip is claims[0].vip for claim in claims):
            continue  # equal copies share their VIP, which saves comparing their backends
        listed = {claim.node: {backend.key: backend for backend in claim.vip.backends} for claim in _copies(claims, hosts)}
        counts = Counter(key for keys in listed.values() for key in keys)
        if odd := [key for key, count in counts.items() if count < len(listed)]:
            differing.append((claims[0].vip.key, min(odd), listed))
    names = observation.names()
    for vip, backend, listed in differing[:LISTED_MAX]:
        yield "conflict", _difference(vip, backend, listed, names)
    yield from rest("conflict", len(differing), "VIPs have copies that differ; see 'minuteman backends'")


def _difference(
    vip: VIPKey, odd: BackendKey, listed: Mapping[str, Mapping[BackendKey, Backend]], names: Callable[[str], str]
) -> str:
    """Explain why only some copies have a backend. ``listed`` has the backends of each node's copy."""
    having = {names(node): backends[odd] for node, backends in listed.items() if odd in backends}
    lacking = {names(node): backends.values() for node, backends in listed.items() if odd not in backends}
    where = f"on {abbreviate(sorted(having))}, but not on {abbreviate(sorted(lacking))}"
    advice = "A backend stays in use while any copy lists it. Make the same change in all copies"
    named = min(filter(None, (backend.named_key for backend in having.values())), default=None)
    if named is None:
        return f"the copies of {vip} differ: {odd} is listed {where}. {advice}"
    lookup = f"'getent ahosts {named.address}' on those hosts"
    if all(named in {backend.named_key for backend in backends} for backends in lacking.values()):
        return (
            f"the resolvers disagree about {named.address}: it has the address {odd.address} {where}. "
            f"{vip} uses all answers on all hosts. Compare {lookup}"
        )
    # A copy also lacks a name that its host cannot look up.
    return (
        f"the copies of {vip} differ: {odd} ({named.address}) is listed {where}. {advice}. "
        f"If they are equal, the resolvers disagree: compare {lookup}"
    )


def _live_definitions(observation: Observation) -> dict[VIPKey, list[Claim]]:
    """What operators have written on live nodes. Readings of a registry differ for a moment after each change."""
    live = [observation.me.id, *(node for node, member in observation.members.items() if member.status is MemberStatus.ALIVE)]
    written = {(str(node), source) for node in live for source in observation.written.get(node, b"").splitlines()}
    definitions: dict[VIPKey, list[Claim]] = {}
    for claim in observation.judgement.accepted:
        if (claim.node, claim.source.encode()) in written:
            definitions.setdefault(claim.vip.key, []).append(claim)
    return definitions


def _copies(claims: Sequence[Claim], hosts: Mapping[str, str]) -> list[Claim]:
    """The definitions of a VIP, except those that only add their own host's backends. ``hosts`` has nodes by address."""
    counts = Counter(backend.key for claim in claims for backend in claim.vip.backends)
    return [
        claim
        for claim in claims
        if not claim.vip.backends
        or any(
            counts[backend.key] > 1 or hosts.get(backend.agent or backend.address) != claim.node
            for backend in claim.vip.backends
        )
    ]


def of_orphans(observation: Observation) -> Found:
    """One problem for each dead node whose claims are kept, newest first."""
    by_node: dict[str, set[str]] = {}
    for claim in observation.orphans:
        by_node.setdefault(claim.node, set()).add(str(claim.vip.key))
    names = observation.names()
    since = {str(node): member.since for node, member in observation.members.items()}
    for node in sorted(by_node, key=lambda candidate: (-since.get(candidate, -inf), candidate))[:LISTED_MAX]:
        text = (
            f"{names(node)} is down, and no other node lists its backends for {abbreviate(sorted(by_node[node]))}. "
            "They stay in use while they answer. List them on another node, or remove them with: "
            f"{forget_command(names(node))}"
        )
        yield "orphaned", text
    yield from rest("orphaned", len(by_node), "nodes are down, and no other node lists their backends")


def _publishing(observation: Observation) -> Found:
    """Unreadable entries and unpublished VIPs. Health faults are omitted: they are transient while a host is new."""
    names, faults = observation.names(), observation.faults
    for kind in ("claim", "mark"):
        first = next((fault for fault in faults.shown if fault.kind == kind), None)
        if first is not None:
            whose = f" of {names(first.node)}" if first.node else ""
            text = f"{faults.counts[kind]} {kind}s cannot be read, such as {first.key}{whose}: {first.reason}"
            yield "unreadable", f"{text}. Upgrade all nodes to the same release"
    if faults.unpublished:
        vip, reason = next(iter(faults.unpublished.items()))
        text = f"{len(faults.unpublished)} VIPs are not published completely, such as {vip}: {reason}"
        yield "untold", f"{text}. The other nodes have not been told of them, or of all their backends. See store.limits"
    if faults.unshared_results:
        text = (
            f"the store has no room for {counted(faults.unshared_results, 'result')} of this node's health checks, "
            "so other nodes may use the wrong backends. Raise store.limits.own_keys_max and entries_max on all nodes"
        )
        yield "check", text
