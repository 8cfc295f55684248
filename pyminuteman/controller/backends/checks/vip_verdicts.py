"""The verdicts of the checks that belong to one VIP, by the rules of ``verdicts``. Pure.

A VIP is decided again only when its claims or one of its results have changed, or while an objection to one of its backends is
disputed. All VIPs are when the nodes have changed.
"""

from collections.abc import Callable, Container, Iterable, Mapping
from math import inf

from pyminuteman._util.differences import LastSeen
from pyminuteman._util.pieces import Pieces
from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.checks.by_vip import ByVIP
from pyminuteman.controller.backends.checks.objections import REVIEW_SECONDS, Objection, has_cause
from pyminuteman.controller.backends.checks.vacancies import Vacancies, Vacancy
from pyminuteman.controller.backends.decision import CheckDecision
from pyminuteman.controller.backends.evidence.shared_results import (
    NO_VERDICT,
    OBJECTION,
    STAND_IN,
    Nodes,
    Pair,
    Said,
    VIPVerdict,
    encode,
    key_of_result,
    of_health,
    prefix_of,
    weigh,
)
from pyminuteman.health.monitor import Health
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.table.desired import DesiredTable


class VIPVerdicts:
    """Those of one table. It keeps the fields of a ``CheckDecision`` by VIP."""

    def __init__(self, table: DesiredTable, me: NodeId | None, fall_seconds: Callable[[Pair], float]) -> None:
        self._current = ByVIP[Pair, VIPVerdict]()
        self._pending = ByVIP[Pair, None]()
        self._delegated = ByVIP[Pair, None]()
        self._held = ByVIP[Pair, None]()
        self._unchecked = ByVIP[Pair, None]()
        self._stood_in = ByVIP[Pair, None]()
        self._standing_in = ByVIP[Pair, HealthCheck]()
        self._copies = ByVIP[str, bytes]()
        self._objecting = ByVIP[Pair, None]()
        self._objected_elsewhere = ByVIP[Pair, None]()
        self._disputed = ByVIP[Pair, None]()
        """The backends to which this node objects although a live node has a pass, or just had one."""
        self._table = table
        self._me = me
        self._fall_seconds = fall_seconds
        self._nodes = Nodes()
        self._vacancies = Vacancies(table, me, self._nodes)
        self._live_names: set[str] = set()
        """The live nodes, as claims name them."""
        self._unfounded: frozenset[object] = frozenset()
        self._objections = ByVIP[Pair, Objection]()
        self._published: dict[str, dict[BackendKey, Said]] = {}
        """By the prefix of the VIP, whose claim may not have arrived yet."""
        self._changed_prefixes: set[str] = set()
        self._changed_vips = table.watch()
        self._own = LastSeen[Pair, Health]()

    def published_keys(self) -> list[str]:
        """The keys of the entries that have been heard."""
        return [f"{prefix}{backend}" for prefix, backends in self._published.items() for backend in backends]

    def hear(self, prefix: str, backend: BackendKey | None, said: Said) -> None:
        """Take all present values of one key."""
        if backend is None:
            return
        of_vip = self._published.setdefault(prefix, {})
        if said:
            of_vip[backend] = said
        else:
            of_vip.pop(backend, None)
        if not of_vip:
            del self._published[prefix]
        self._changed_prefixes.add(prefix.replace(OBJECTION, "/").replace(STAND_IN, "/"))

    def deciding(
        self, own: Mapping[Pair, Health], nodes: Nodes, unfounded: frozenset[object], now: float
    ) -> Pieces[CheckDecision]:
        """``own`` has the results of this node's checks. It does not object for the ``unfounded`` failures."""
        changed = self._changed_vips.union(self._disputed.vips)
        self._changed_vips.clear()
        changed.update(vip for vip, _ in self._own.changed_in(own))
        changed.update(vip for vip, _ in own.keys() & (unfounded ^ self._unfounded))
        self._unfounded = unfounded
        prefixes, self._changed_prefixes = self._changed_prefixes, set()
        if prefixes:
            changed.update(vip for vip in self._table.vips if prefix_of(vip) in prefixes)
        if nodes != self._nodes:
            # The nodes matter only for a VIP that has results. This runs when a host dies, so it must not cost more.
            changed.update(self._current.vips)
            changed.update(nodes.copiers)
            changed.update(self._held.vips)
            self._live_names = set(map(str, nodes.live))
            self._vacancies = Vacancies(self._table, self._me, nodes)
        self._nodes = nodes
        for vip in changed:
            self._decide(vip, own, now)
            yield
        # This node's own check has the last word, also against an objection.
        upheld = (pair for pair in self._objected_elsewhere.items if not of_health(own.get(pair)))
        return CheckDecision(
            of_vips=self._current.items.copy(),
            pending=frozenset(self._pending.items),
            delegated=frozenset(self._delegated.items),
            held=frozenset(self._held.items),
            unchecked=frozenset(self._unchecked.items),
            stood_in=frozenset(self._stood_in.items),
            standing_in=self._standing_in.items.copy(),
            objecting=frozenset(self._objecting.items),
            objected_elsewhere=frozenset(self._objected_elsewhere.items),
            objected=frozenset(self._objecting.items).union(upheld),
            copies=self._copies.items.copy(),
            again_at=now + REVIEW_SECONDS if self._disputed.items else inf,
        )

    def _decide(self, vip: VIPKey, own: Mapping[Pair, Health], now: float) -> None:
        claims = self._table.claims_on(vip)
        copiers = self._nodes.copiers.get(vip, ()) if all(claim.is_orphan for claim in claims) else ()
        speakers = {claim.node for claim in claims}.union(map(str, copiers))
        published = self._counting(vip, speakers)
        kinds: dict[Pair, str] = {}
        for claim in claims:
            if claim.check_kind is not None:
                kinds.update(((vip, backend.key), claim.check_kind) for backend in claim.vip.backends)
        backends = self._table.vips[vip].backends if own and vip in self._table.vips else ()
        checked_here = {pair: own[pair] for backend in backends if (pair := (vip, backend.key)) in own}
        self._follow_objections(vip, checked_here, published, self._counting(vip, speakers, OBJECTION), now)
        vacant = self._vacancies.of(vip)
        of_stand_ins = self._of_stand_ins(vip, vacant)
        current: dict[Pair, VIPVerdict] = {}
        pending: list[Pair] = []
        copies: dict[str, bytes] = {}
        for pair in {*kinds, *published, *checked_here, *of_stand_ins}:
            last = self._current.items.get(pair, NO_VERDICT)
            found = of_health(own.get(pair))
            found = found or weigh(of_stand_ins.get(pair, {}), last, self._nodes.live, self._me)
            found = found or self._weigh(pair, published.get(pair, {}), last)
            if found is None:
                found = last if kinds.get(pair) else NO_VERDICT  # the claims say whether the check has ended
            current[pair] = found
            if found.verdict is Verdict.UNKNOWN:
                if pair in own or kinds.get(pair):
                    pending.append(pair)
            elif self._me in copiers:
                copies[key_of_result(pair)] = encode(found.reason)
        self._current.put(vip, current)
        self._pending.put(vip, dict.fromkeys(pending))
        self._delegated.put(vip, {pair: None for pair, said in published.items() if self._is_left_to_host(pair, said)})
        self._copies.put(vip, copies)
        self._follow_vacancies(vip, vacant, of_stand_ins)

    def _of_stand_ins(self, vip: VIPKey, vacant: Mapping[Pair, Vacancy]) -> dict[Pair, Said]:
        """Their results, as far as those count."""
        published = self._published.get(prefix_of(vip, STAND_IN), {}) if vacant else {}
        results: dict[Pair, Said] = {}
        for pair, vacancy in vacant.items():
            last = self._current.items.get(pair, NO_VERDICT)
            if said := self._vacancies.counting(vacancy, published.get(pair[1], {}), last):
                results[pair] = said
        return results

    def _follow_vacancies(self, vip: VIPKey, vacant: Mapping[Pair, Vacancy], results: Mapping[Pair, Said]) -> None:
        standing_in: dict[Pair, HealthCheck] = {}
        for pair, vacancy in vacant.items():
            if vacancy.check is None:
                continue
            if self._vacancies.is_my_turn(pair, vacancy, results.get(pair, {}), self._current.items[pair]):
                standing_in[pair] = vacancy.check
        self._held.put(vip, {pair: None for pair, vacancy in vacant.items() if vacancy.is_held})
        self._unchecked.put(vip, {pair: None for pair, vacancy in vacant.items() if vacancy.is_unchecked})
        self._stood_in.put(vip, dict.fromkeys(results))
        self._standing_in.put(vip, standing_in)

    def _weigh(self, pair: Pair, said: Said, last: VIPVerdict) -> VIPVerdict | None:
        is_objected = pair in self._objecting.items or pair in self._objected_elsewhere.items
        if is_objected and last.verdict is Verdict.BAD:
            said = {node: reason for node, reason in said.items() if reason}
        return weigh(said, last, self._nodes.live, self._me)

    def _follow_objections(
        self,
        vip: VIPKey,
        own: Mapping[Pair, Health],
        published: Mapping[Pair, Said],
        objectors: Mapping[Pair, Said],
        now: float,
    ) -> None:
        # A node's entries arrive together. So a live node whose claim is here has no pass unless it publishes one.
        live = self._live_names.intersection(claim.node for claim in self._table.claims_on(vip) if not claim.is_orphan)
        found: dict[Pair, Objection] = {}
        for pair in (own.keys() | objectors.keys()) - self._unfounded:
            is_published = self._me in objectors.get(pair, ())
            if not has_cause(own.get(pair), is_published=is_published, fails_closed=self._table.vips[vip].settings.refuses):
                continue
            passing = live.intersection(str(node) for node, reason in published.get(pair, {}).items() if not reason)
            before = self._objections.items.get(pair, Objection())
            found[pair] = before.follow(
                own.get(pair), live=live, passing=passing, fall_seconds=self._fall_seconds(pair), now=now
            )
        self._objections.put(vip, found)
        self._objecting.put(vip, {pair: None for pair, objection in found.items() if objection.stands})
        self._disputed.put(vip, {pair: None for pair, objection in found.items() if now < objection.disputed_until})
        elsewhere = [pair for pair, nodes in objectors.items() if not self._nodes.live.keys().isdisjoint(nodes)]
        self._objected_elsewhere.put(vip, dict.fromkeys(elsewhere))

    def _counting(self, vip: VIPKey, speakers: Container[str], ending: str = "/") -> dict[Pair, Said]:
        """What these nodes have published about the VIP's present backends."""
        counting: dict[Pair, Said] = {}
        for backend, said in self._published.get(prefix_of(vip, ending), {}).items():
            of_speakers = {node: value for node, value in said.items() if str(node) in speakers}
            if of_speakers and vip in self._table.vips_with(backend):
                counting[vip, backend] = of_speakers
        return counting

    def _is_left_to_host(self, pair: Pair, nodes: Iterable[NodeId]) -> bool:
        host = self._table.backend(*pair).agent
        if host in self._table.own_addresses:
            return False  # two nodes on one host would leave it to each other
        if pair in self._disputed.items:
            return False  # the objection would end with this node's check
        return any(host in self._nodes.live.get(node, ()) for node in nodes)
