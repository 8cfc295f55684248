"""Responses about VIPs and their backends, including why a backend is out. Pure."""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Annotated, Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import format_endpoint
from pyminuteman.api import schema
from pyminuteman.api.structs import Struct
from pyminuteman.controller.members.names import Names
from pyminuteman.controller.operators.overrides import Override, by_address
from pyminuteman.controller.outcomes import Outcome
from pyminuteman.controller.refusals import NO_REFUSALS
from pyminuteman.controller.status.snapshot import Observation, rfc3339
from pyminuteman.health.monitor import Health
from pyminuteman.ipvs import Destination, Protocol, ServiceKey
from pyminuteman.ipvs.statistics import Connections, unpacked
from pyminuteman.membership import MemberStatus, Record
from pyminuteman.views.node import lazy_list, mark_view
from pyminuteman.views.places import keys_of, places_of
from pyminuteman.views.selection import Shown, whole
from pyminuteman.views.since import backend_since
from pyminuteman.views.vip_state import vip_state
from pyminuteman.vips.choosing.places import place_inside, possible_places
from pyminuteman.vips.choosing.standing import Finder, Finding
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.naming.names import vip_name
from pyminuteman.vips.policy import Refusal
from pyminuteman.vips.resolution import Exclusion, Reason, Resolution, override_targets
from pyminuteman.vips.shown import shown_settings
from pyminuteman.vips.table.failures import explained, failing, outage
from pyminuteman.vips.table.slow_start import full_weight, kernel_scheduler

_HELD_BACK: Final = "its removal is held back"
_WHY_WEIGHT_ZERO: Final = "either it is not ready, like a container that does not listen yet, or that weight was configured"
"""Nodes share only the weight, and not why the source chose it."""


class BackendsOfNode(schema.Backends, kw_only=True):
    """The backends on one node."""

    checked_only_there: list[str]
    """The VIPs with a backend elsewhere whose health check no other live node runs."""


def backends_view(
    observation: Observation,
    shown: Iterable[Shown] | None = None,
    *,
    at: str = "",
    since: str | None = None,
    gone: Sequence[str] = (),
    node: str | None = None,
) -> schema.Backends:
    """Build ``/v1/backends``, with the VIPs and backends in ``shown`` (None for all).

    ``at`` is the cursor of this response. Since the cursor ``since``, these have changed and ``gone`` were removed. ``node`` is
    the label of the node that the request is about.
    """
    builder = _ViewBuilder(observation)
    view = schema.Backends(
        vips=lazy_list(builder.vip(*row) for row in (whole(observation, None) if shown is None else shown)),
        refused=lazy_list(_refusal(builder.names, refusal) for refusal in observation.judgement.refusals),
        conflicts=[conflict.describe(builder.names) for conflict in observation.desired.conflicts],
        at=at,
        since=since,
        gone=list(gone),
    )
    return view if node is None else BackendsOfNode(**vars(view), checked_only_there=builder.checked_only_by(node))


def is_checked(observation: Observation, vip: VIPKey, backend: Backend, claims: Iterable[Claim]) -> bool:
    """Whether any node checks a backend behind a VIP that has these claims."""
    found = observation.verdicts.get((vip, backend.key))
    if found is None:
        return vip.protocol is Protocol.TCP and observation.has_default_check(backend)
    if found.own is not None:
        return True
    if found.verdict is not Verdict.UNKNOWN:
        return True
    return any(claim.check_kind for claim in claims)  # its first result is on its way


def _refusal(names: Names, refusal: Refusal) -> schema.Refusal:
    return schema.Refusal(
        vip=str(refusal.vip),
        claimant=schema.Claimant(*refusal.claimant),
        node=names(refusal.node),
        reason=str(refusal.reason),
        cause=refusal.reason.name.lower(),
        detail=refusal.detail,
        backend=None if refusal.backend is None else str(refusal.backend),
    )


class _Kernel(NamedTuple):
    """One VIP's desired kernel rows and their connections."""

    services: Sequence[ServiceKey]
    rows: Mapping[BackendKey, Destination]
    connections: Mapping[tuple[ServiceKey, BackendKey], Connections]
    all_fail: bool
    """No backend passes its health check."""
    slow_starts: Mapping[BackendKey, int]
    failing: Container[BackendKey]

    def weight(self, backend: BackendKey, row: Destination) -> int:
        """The weight of a backend's row, without the scaling of a slow start."""
        return full_weight(row.weight, self.slow_starts.get(backend)) if self.slow_starts else row.weight


class _ViewBuilder:
    """Builds the views of VIPs and backends from indexes computed once."""

    def __init__(self, observation: Observation) -> None:
        self.observation = observation
        self.nodes = observation.nodes_by_address()
        self.names = observation.names()
        self.claims = observation.index.claims(observation.judgement)
        keys = partial(keys_of, observation)
        self.drains = by_address(observation.backend_drains, keys, self.backends_at)
        self.weights = by_address(observation.weights, keys, self.backends_at)

    def backends_at(self, key: BackendKey) -> list[tuple[VIPKey, Backend]]:
        return [(resolution.vip.key, backend) for resolution, backend in places_of(self.observation, (None, key))]

    def vip(self, resolution: Resolution, backends: Sequence[Backend]) -> schema.VIP:
        key = resolution.vip.key
        claims = self.claims.get(key, [])
        excluded = {exclusion.backend: exclusion for exclusion in resolution.exclusions}
        at_weight_zero = sum(exclusion.held for exclusion in excluded.values())
        name = vip_name(key)
        is_resolved = bool(resolution.services) and name in self.observation.desired.names
        return schema.VIP(
            vip=str(key),
            name=name,
            addresses=[service.address for service in resolution.own_keys],
            port=key.port,
            protocol=key.protocol.name.lower(),
            scheduler=kernel_scheduler(resolution.vip.settings),
            principal=resolution.vip.principal,
            sources=sorted({claim.source for claim in claims}),
            claimed_by=sorted({self.names(claim.node) for claim in claims}),
            failed_open=[str(failure.reason) for failure in resolution.failed_open],
            counts=schema.BackendCounts(
                len(resolution.vip.backends) - len(excluded), at_weight_zero, len(excluded) - at_weight_zero
            ),
            backends=lazy_list(self.backends(resolution, backends, excluded)) if backends else [],
            state=vip_state(resolution),
            dns_name=self.observation.full_name(name) if is_resolved else "",
            settings=shown_settings(resolution.vip.settings, _shown_check(claims)),
            host_ports=[format_endpoint(port.address, port.port) for port in resolution.host_ports],
            title=resolution.vip.settings.title,
            outage=str(outage(resolution) or ""),
            refused=self.observation.refused.get(key, NO_REFUSALS).total,
        )

    def partly_listed(self, claims: Sequence[Claim]) -> dict[BackendKey, list[str]]:
        """The backends that only some of a VIP's defining nodes list, with the names of those."""
        defining = {claim.node for claim in claims}
        if len(defining) <= 1:
            return {}
        if all(claim.vip is claims[0].vip for claim in claims):
            return {}  # equal copies share their VIP, which saves comparing their backends
        if all(self.runs_on(backend, claim.node) for claim in claims for backend in claim.vip.backends):
            return {}  # each host contributes its own backends, as with Docker
        listing: dict[BackendKey, set[str]] = {}
        for claim in claims:
            for backend in claim.vip.backends:
                listing.setdefault(backend.key, set()).add(claim.node)
        return {key: sorted(map(self.names, nodes)) for key, nodes in listing.items() if nodes != defining}

    def checked_only_by(self, label: str) -> list[str]:
        """The VIPs with a backend that stays when this node is off, but loses its health check."""
        members = self.observation.members.values()
        alive = {self.names(member.record.id) for member in members if member.status is MemberStatus.ALIVE}
        alive.add(self.names(self.observation.me.id))
        resolutions = self.observation.desired.resolutions.values()
        return sorted(str(row.vip.key) for row in resolutions if self.is_checked_only_by(label, row.vip, alive))

    def is_checked_only_by(self, label: str, vip: VIP, alive: set[str]) -> bool:
        """This is the rule of "Who checks what" in docs/reference/failures.md."""
        claims = self.claims.get(vip.key, ())
        defining = {self.names(claim.node) for claim in claims}
        if label not in defining:
            return False
        check, partly_listed = _shown_check(claims), self.partly_listed(claims)
        if check is None and vip.key.protocol is not Protocol.TCP:
            return False  # the default check says nothing about UDP
        if check is not None and not check:
            return False  # it is switched off
        if all(claim.repeatable_check for claim in claims):
            return False  # other nodes stand in
        for backend in vip.backends:
            host = self.nodes.get(backend.agent)
            if host is not None and check is None:
                continue  # its own host runs the default check
            if host is not None and self.names(host.id) == label:
                continue  # the backend goes with its host
            listing = partly_listed.get(backend.key, defining) if partly_listed else defining
            if alive.intersection(listing) == {label}:
                return True
        return False

    def runs_on(self, backend: Backend, node: str) -> bool:
        host = self.nodes.get(backend.agent or backend.address)
        return host is not None and str(host.id) == node

    def backends(
        self, resolution: Resolution, backends: Sequence[Backend], excluded: Mapping[BackendKey, Exclusion]
    ) -> Iterator[schema.Backend]:
        vip, services = resolution.vip.key, [service.key for service, _ in resolution.services]
        here = self.observation.desired.own_addresses
        addresses = {place.address for backend in backends for place in possible_places(backend, here)}
        near = (row for _, destinations in resolution.services for row in destinations if row.address in addresses)
        rows = {BackendKey(row.address, row.port): row for row in near}
        places = {row.key: place for place, row in rows.items()}  # a row's key stays when its weight changes
        connections: dict[tuple[ServiceKey, BackendKey], Connections] = {}
        for service in filter(self.observation.statistics.__contains__, services):
            reading = unpacked(self.observation.statistics[service], places)
            connections |= {(service, places[row.key]): stats.connections for row, stats in reading.destinations.items()}
        all_fail = any(failure.reason is Reason.UNHEALTHY for failure in resolution.failed_open)
        kernel = _Kernel(services, rows, connections, all_fail, dict(resolution.slow_starts), failing(resolution))
        partly_listed = self.partly_listed(self.claims.get(vip, ()))
        held = self.observation.desired.held_back.get(vip)
        held_back = set() if held is None else held.keys
        masqueraded = dict(resolution.masqueraded or ())
        for backend in backends:
            view = self.backend(vip, backend, excluded.get(backend.key), kernel, partly_listed.get(backend.key, []))
            if backend.key in held_back:
                view = replace(view, detail="; ".join(filter(None, (view.detail, _HELD_BACK))))
            if resolution.masqueraded is not None and backend.key not in masqueraded:
                view = replace(view, sees="client")
            elif masqueraded and not resolution.vip.settings.keeps_clients:
                view = replace(view, sees="holder", why_masqueraded=masqueraded[backend.key])
            yield view

    def backend(
        self,
        vip: VIPKey,
        backend: Backend,
        exclusion: Exclusion | None,
        kernel: _Kernel,
        listed_only_by: list[str],
    ) -> schema.Backend:
        observation, key = self.observation, backend.key
        rows, services = kernel.rows, kernel.services
        where, row = key, rows.get(key)
        if row is None and (inside := place_inside(backend, observation.desired.own_addresses)):
            where, row = inside, rows.get(inside)
        left_out = exclusion is not None and not exclusion.held
        if left_out:  # a row at this address belongs to a duplicate backend
            row = None
        targets = override_targets(vip, backend)
        drain = next(filter(None, map(self.drains.get, targets)), None) or self.host_drain(backend)
        mark = next(filter(None, map(self.weights.get, targets)), None)
        pairs = [(service, where) for service in services]  # a host port has the same backends as its VIP
        connections = [kernel.connections[pair] for pair in pairs if pair in kernel.connections]
        # A backend that is out has no kernel row, but its failed connections still matter.
        outcomes = [observation.outcomes[pair] for pair in pairs if pair in observation.outcomes]
        agent: Record | None = self.nodes.get(backend.agent) if backend.agent else None
        reason = None if exclusion is None else exclusion.reason
        since = backend_since(observation, vip, key, reason, host=agent, drain=drain, weight=None if mark is None else mark[1])
        own, finding = observation.health_of(vip, key), observation.finding_of(vip, key)
        detail = ""
        if reason is Reason.SOURCE:
            detail = _WHY_WEIGHT_ZERO
        elif exclusion is not None:
            is_in_health = own is not None and finding.by is Finder.CHECK and finding.node is None
            detail = exclusion.detail if is_in_health else explained(exclusion, finding).detail
        return schema.Backend(
            address=key.address,
            port=key.port,
            agent=backend.agent,
            node="" if agent is None else self.names(agent.id),
            weight=backend.weight,
            effective_weight=0 if row is None else kernel.weight(key, row),
            state="in" if exclusion is None else "held" if exclusion.held else "out",
            reason="" if exclusion is None else str(exclusion.reason),
            cause="" if exclusion is None else exclusion.reason.label,
            detail=detail,
            health=self.health(own),
            drain=mark_view(drain),
            weight_set=None if mark is None else _set_weight(*mark),
            connections=_connections(connections) if connections and row is not None else None,
            outcomes=_outcomes(outcomes) if outcomes else None,
            since=None if since is None else rfc3339(since.at),
            since_at_least=since is not None and since.at_least,
            last_check=self.last_check(own, finding if kernel.all_fail or reason is Reason.UNHEALTHY else Finding()),
            ejections=observation.ejections.get((vip, key), 0),
            retried=observation.retried.get(key, 0),
            slow_start_percent=kernel.slow_starts.get(key),
            listed_only_by=listed_only_by,
            checked=is_checked(observation, vip, backend, self.claims.get(vip, ())),
            name=backend.name,
            failing=key in kernel.failing,
            failures=observation.failures_of(vip, key).times,
            container="" if backend.container is None else backend.container.name,
            container_port=None if backend.container is None else backend.container.port,
        )

    def host_drain(self, backend: Backend) -> Override | None:
        agent = self.nodes.get(backend.agent) if backend.agent else None
        return None if agent is None else self.observation.node_drains.get(agent.id)

    def last_check(self, own: Health | None, finding: Finding) -> schema.LastCheck | None:
        """This node's last check, or else a failure that another node reports."""
        if own is not None and own.checked_at is not None:
            at = self.observation.moment.text(own.checked_at)
            return schema.LastCheck(not own.reason, own.reason, at, self.names(self.observation.me.id))
        if finding.by is not Finder.CHECK or not finding.words:
            return None
        return schema.LastCheck(False, finding.words, None, self.names(finding.node or self.observation.me.id))

    def health(self, health: Health | None) -> schema.Health | None:
        if health is None:
            return None
        return schema.Health(health.healthy, health.reason, self.observation.moment.text(health.checked_at))


def _shown_check(claims: Iterable[Claim]) -> object:
    return next((claim.shown_check for claim in claims if claim.check_kind is not None), None)


def _set_weight(weight: int, mark: Override) -> schema.SetWeight:
    return schema.SetWeight(weight, mark.by, rfc3339(mark.at), mark.reason)


def _connections(counts: Sequence[Connections]) -> schema.Connections:
    return schema.Connections(sum(count.active for count in counts), sum(count.inactive for count in counts))


def _outcomes(outcomes: Sequence[Outcome]) -> schema.Outcomes:
    latency = outcomes[0].latency_seconds  # the kernel measures it by the backend's address
    return schema.Outcomes(
        sum(outcome.opened for outcome in outcomes),
        sum(outcome.failed for outcome in outcomes),
        sum(outcome.reset for outcome in outcomes),
        None if latency is None else round(latency * 1000, 3),
    )


# The dcos-net format


class LegacyBackend(Struct):
    """A backend in the format of dcos-net."""

    ip: str
    port: schema.Port


class LegacyVIP(Struct):
    """A VIP in the format of dcos-net."""

    vip: Annotated[str, schema.described("Full name or address, and port. An IPv6 address has no brackets.")]
    protocol: str
    backend: list[LegacyBackend]


def legacy_vips_view(observation: Observation) -> Iterator[LegacyVIP]:
    """Build dcos-net's ``GET /v1/vips``: a row per VIP, full DNS names, no weights.

    As in dcos-net, IPv6 addresses have no brackets, and backends that take no new connections are listed too.
    """
    for key, resolution in observation.desired.resolutions.items():
        host = key.host if isinstance(key.host, str) else f"{vip_name(key)}.{observation.zone}"
        backends = [LegacyBackend(ip=backend.address, port=backend.port) for backend in resolution.vip.backends]
        yield LegacyVIP(vip=f"{host}:{key.port}", protocol=key.protocol.name.lower(), backend=backends)
