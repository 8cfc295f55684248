"""Responses about the node and its cluster, built from its status. Pure.

Times are RFC 3339 in UTC; ids are 32 hexadecimal digits. Long lists are generators (:func:`lazy_list`).
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from heapq import nsmallest
from itertools import islice
from typing import Final, NamedTuple, cast

from pyminuteman._util.strings import abbreviate
from pyminuteman.addresses import NodeId
from pyminuteman.api import schema
from pyminuteman.controller.event_log import Event
from pyminuteman.controller.floating.report import FloatingStatus
from pyminuteman.controller.kernel.status import KernelStatus
from pyminuteman.controller.members.names import Names
from pyminuteman.controller.operators.overrides import Override
from pyminuteman.controller.status.snapshot import Observation, RunnerStatus, rfc3339
from pyminuteman.membership import MemberStatus, Record
from pyminuteman.views.places import places_of
from pyminuteman.views.problems import node_state, problems, source_state
from pyminuteman.views.problems.wording import LISTED_MAX
from pyminuteman.views.since import Since, member_since
from pyminuteman.views.summary import summary_view
from pyminuteman.vips.choosing.containers import container_names, containers_of, fixed_ports_of
from pyminuteman.vips.resolution import BackendTarget
from pyminuteman.vips.weights import weights_warning

_MAX_NAMES: Final = 5
_MAX_STANDBYS: Final = 10
_MAX_UNPUBLISHED: Final = 100


def lazy_list[T](rows: Iterator[T]) -> list[T]:
    """Pass a generator off as a list field, so that rows are built only when they are encoded."""
    return cast("list[T]", rows)


def mark_view(mark: Override | None) -> schema.Mark | None:
    """An override's author, time and reason."""
    return None if mark is None else schema.Mark(mark.by, rfc3339(mark.at), mark.reason)


# Status


def status_view(observation: Observation) -> schema.Status:
    """Build ``/v1/status``."""
    me, names, store = observation.me, observation.names(), observation.store
    node_problems = problems(observation)
    state = node_state(observation, node_problems)
    faults = [schema.Fault(fault.kind, names(fault.node), fault.key, fault.reason) for fault in observation.faults.shown]
    return schema.Status(
        software=observation.software,
        time=observation.moment.now,
        node=schema.ThisNode(
            id=str(me.id),
            name=me.name,
            endpoint=str(me.endpoint),
            addresses=list(me.addresses),
            epoch=me.epoch,
            started_at=rfc3339(observation.started_at),
        ),
        cluster=observation.cluster,
        state=state,
        problems=node_problems,
        sources=[_source(runner) for runner in observation.runners],
        store=schema.Store(store.engine, store.ready, store.problem, store.entries),
        members=schema.MemberCounts(**member_counts(observation)),
        kernel=[_kernel(kernel) for kernel in observation.kernels],
        host=[schema.HostStep(step.step, step.ok, step.reason) for step in observation.host],
        faults=schema.Faults(dict(observation.faults.counts), faults),
        untold=[schema.UntoldVIP(*row) for row in list(observation.faults.unpublished.items())[:_MAX_UNPUBLISHED]],
        summary=summary_view(observation, state, node_problems),
        dns=schema.DNS(
            server=None if observation.dns_bind is None else str(observation.dns_bind),
            count=len(observation.desired.names),
            names=[observation.full_name(name) for name in nsmallest(_MAX_NAMES, observation.desired.names)],
        ),
        advice=_advice(observation),
        held_back_elsewhere=_held_back_elsewhere(observation, names),
        floating=[_floating(observation, floating, names) for floating in observation.floating],
        export=[schema.ExportedAddress(address, state.value, why) for address, (state, why) in observation.exports.items()],
    )


def _floating(observation: Observation, floating: FloatingStatus, names: Names) -> schema.FloatingAddress:
    # Drained nodes come last, so that even a cut list shows whether a drain of the holder would move the address.
    standbys = nsmallest(_MAX_STANDBYS, floating.standbys, key=lambda node: (node in observation.node_drains, names(node)))
    return schema.FloatingAddress(
        address=floating.address,
        device=floating.device,
        holder=None if floating.holder is None else names(floating.holder),
        standbys=list(map(names, standbys)),
    )


def _held_back_elsewhere(observation: Observation, names: Names) -> schema.HeldBack | None:
    held = observation.held_elsewhere
    if held is None:
        return None
    losses = sorted(f"{loss} on {names(node)}" for node, loss in held.losses.items())
    return schema.HeldBack(held.identity, abbreviate(losses), sorted(map(str, held.sizes)))


def _advice(observation: Observation) -> list[str]:
    ignored = filter(None, (weights_warning(resolution.vip) for resolution in observation.desired.resolutions.values()))
    return [*_advice_on_range(observation), *islice(ignored, LISTED_MAX)]


def _advice_on_range(observation: Observation) -> list[str]:
    if not observation.has_implied_range:
        return []
    addresses = (address for record in observation.desired.names.values() for address in record.addresses)
    public = next((address for address in addresses if ":" not in address), None)
    if public is None:
        return []
    text = (
        f"named VIPs get addresses such as {public} from 11.0.0.0/8, which belongs to somebody else on the Internet. "
        "To move them, add 198.19.0.0/16 to ipvs.managed on all nodes, and restart their daemons"
    )
    return [text]


def member_counts(observation: Observation) -> dict[str, int]:
    """Count members by state."""
    counts = Counter(member.status for member in observation.members.values())
    # This node is alive but not in its own member table.
    return {status.value: counts[status] + (status is MemberStatus.ALIVE) for status in MemberStatus}


def _source(runner: RunnerStatus) -> schema.Source:
    state = runner.state
    problems = () if state is None else state.problems
    return schema.Source(
        name=runner.name,
        place=runner.place,
        state=source_state(runner),
        age_seconds=None if runner.age_seconds is None else round(runner.age_seconds, 3),
        reason=runner.status.reason,
        vips=0 if state is None else len(state.vips),
        problems=[schema.SourceProblem(problem.where, problem.reason, problem.kind) for problem in problems],
    )


def held_back_view(kernel: KernelStatus) -> schema.HeldBack | None:
    """The removal that a table holds back, if any."""
    held = kernel.held
    return None if held is None else schema.HeldBack(held.identity, str(held), [str(key) for key, _ in held.losses])


def _kernel(kernel: KernelStatus) -> schema.Kernel:
    return schema.Kernel(
        namespace=kernel.namespace,
        services=kernel.services,
        destinations=kernel.destinations,
        last_sync_at=None if kernel.last_sync_at is None else rfc3339(kernel.last_sync_at),
        last_sync_seconds=None if kernel.last_sync_seconds is None else round(kernel.last_sync_seconds, 6),
        syncs=kernel.syncs_total,
        draining=kernel.draining,
        held_back=held_back_view(kernel),
        foreign=[str(key) for key in kernel.foreign],
        error=kernel.error,
    )


# Members


class _MemberIndex(NamedTuple):
    """Lookups computed once for all members."""

    backends: Counter[NodeId]
    names: Names


def _records(observation: Observation) -> Iterator[tuple[Record, MemberStatus, Since]]:
    """This node, then the others by name; each with its state and when that began."""
    yield observation.me, MemberStatus.ALIVE, Since(observation.started_at)
    for member in sorted(observation.members.values(), key=lambda member: (member.record.name, member.record.id)):
        yield member.record, member.status, member_since(observation, member)


def members_view(observation: Observation) -> schema.Members:
    """Build ``/v1/members``."""
    index = _MemberIndex(_backends_by_node(observation), observation.names())
    return schema.Members(members=lazy_list(_member(observation, *row, index) for row in _records(observation)))


def _member(observation: Observation, record: Record, status: MemberStatus, since: Since, index: _MemberIndex) -> schema.Member:
    drain = observation.node_drains.get(record.id)
    neighbours = observation.neighbours if record.id == observation.me.id else record.neighbours
    exported = observation.exported.get(record.id, {})
    return schema.Member(
        id=str(record.id),
        name=record.name,
        label=index.names(record.id),
        status=status.value,
        since=rfc3339(since.at),
        since_at_least=since.at_least,
        endpoint=str(record.endpoint),
        addresses=list(record.addresses),
        tags=dict(record.tags),
        keys=[key.hex() for key in record.keys],
        epoch=record.epoch,
        neighbours=[str(neighbour) for neighbour in neighbours],
        drained=drain is not None,
        drain=mark_view(drain),
        backends=index.backends[record.id],
        me=record.id == observation.me.id,
        release=record.release,
        undrained_ports=observation.undrained_ports.get(record.id, b"").decode(errors="replace").split(),
        drainable_ports=observation.drainable_ports.get(record.id, b"").decode(errors="replace").split(),
        exports=list(exported),
        drainable_exports=[address for address, is_drainable in exported.items() if is_drainable],
    )


def drains_view(observation: Observation) -> schema.Drains:
    """Build ``/v1/drains``."""
    names = observation.names()
    drains = []
    for target, progress in observation.drain_progress.items():
        node, (vip, backend) = (target, (None, None)) if isinstance(target, NodeId) else (None, target)
        drains.append(
            schema.Drain(
                node=None if node is None else str(node),
                backend=None if backend is None else str(backend),
                vip=None if vip is None else str(vip),
                by=progress.drain.by,
                at=rfc3339(progress.drain.at),
                reason=progress.drain.reason,
                connected=sorted(map(names, progress.connected)),
                unknown=sorted(map(names, progress.unknown)),
                host=progress.drain.host,
                cut=progress.cut if progress.drain.cuts else None,
                container="" if backend is None else _containers_now(observation, (vip, backend)),
                now_at=[] if backend is None else _now_at(observation, (vip, backend)),
            )
        )
    return schema.Drains(drains=drains, unmatched=_unmatched(observation))


def _containers_now(observation: Observation, target: BackendTarget) -> str:
    """A fixed port may have got another container since it was drained."""
    places = places_of(observation, target) if fixed_ports_of(target[1]) else []
    names = {backend.container.name for _, backend in places if backend.container}
    return ", ".join(sorted(names)) or container_names(target[1])


def _now_at(observation: Observation, target: BackendTarget) -> list[str]:
    places = places_of(observation, target) if containers_of(target[1]) else []
    return sorted({str(backend.key) for _, backend in places if backend.container})


def _unmatched(observation: Observation) -> list[schema.Unmatched]:
    marks: dict[tuple[BackendTarget, int | None], Override] = {}
    marks.update(((target, None), mark) for target, mark in observation.backend_drains.items())
    marks.update(((target, weight), mark) for target, (weight, mark) in observation.weights.items())
    return [
        schema.Unmatched(
            backend=str(key),
            vip=None if vip is None else str(vip),
            weight=weight,
            by=mark.by,
            at=rfc3339(mark.at),
            reason=mark.reason,
            host=mark.host,
            container=container_names(key),
        )
        for ((vip, key), weight), mark in marks.items()
        if not _is_matched(observation, (vip, key))
    ]


def _is_matched(observation: Observation, target: BackendTarget) -> bool:
    _, called = target
    places = places_of(observation, target)
    if containers_of(called):
        return bool(places)
    return any(called in {backend.key, backend.named_key} for _, backend in places)


def topology_view(observation: Observation) -> schema.Topology:
    """Build ``/v1/topology``. A link is listed once if either end reports it."""
    backends, names = _backends_by_node(observation), observation.names()
    nodes = [
        schema.Node(
            id=str(record.id),
            name=record.name,
            label=names(record.id),
            status=status.value,
            backends=backends[record.id],
            drained=record.id in observation.node_drains,
        )
        for record, status, _ in _records(observation)
    ]
    known = {observation.me.id, *observation.members}
    links = {_link(observation.me.id, other) for other in observation.neighbours}
    for member in observation.members.values():
        # The links last reported by a down node are stale.
        if member.status in {MemberStatus.ALIVE, MemberStatus.SUSPECT}:
            links |= {_link(member.record.id, other) for other in member.record.neighbours if other != observation.me.id}
    shown = [[str(node), str(other)] for node, other in sorted(links) if node in known and other in known]
    return schema.Topology(me=str(observation.me.id), nodes=nodes, links=shown)


def _link(one: NodeId, other: NodeId) -> tuple[NodeId, NodeId]:
    return (one, other) if one < other else (other, one)


def _backends_by_node(observation: Observation) -> Counter[NodeId]:
    """Count the backends on each node; one behind several VIPs counts once."""
    nodes, counts = observation.nodes_by_address(), Counter[NodeId]()
    placed: defaultdict[str, set[str]] = defaultdict(set)  # strings, which the garbage collector does not track
    for resolution in observation.desired.resolutions.values():
        for backend in resolution.vip.backends:
            if backend.agent in nodes:
                placed[backend.agent].add(f"{backend.address}/{backend.port}")
    for agent in list(placed):
        counts[nodes[agent].id] += len(placed.pop(agent))  # freeing all at once would hold the GIL too long
    return counts


# Events


def event_view(event: Event) -> schema.Event:
    """An event as the API returns it."""
    return schema.Event(id=event.id, time=rfc3339(event.time), kind=event.kind, text=event.text, data=dict(event.data))


def events_view(events: Sequence[Event], *, life: str, oldest: int, newest: int) -> schema.Events:
    """Build ``/v1/events?format=json``. ``oldest`` and ``newest`` are the range of retained ids, or 0 for none."""
    return schema.Events(life=life, events=list(map(event_view, events)), oldest=oldest, newest=newest)


def missed_view(first: int, last: int, at: float) -> schema.Event:
    """The event that stands in for dropped events. ``at`` is the Unix time of the first retained one."""
    text = f"event {first} is no longer kept" if first == last else f"events {first} to {last} are no longer kept"
    return schema.Event(id=last, time=rfc3339(at), kind="missed", text=text, data={"from": first, "to": last})
