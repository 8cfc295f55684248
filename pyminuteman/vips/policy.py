"""The policy: who may claim which VIP. Pure.

1. The verdict depends on the policy and the set of claims, not on arrival order or clocks, so nodes with the same claims agree.
2. A *place* (:func:`place_of`) belongs to one claimant (source and principal) at a time. Others are *quarantined* until all of
   the owner's claims are gone.
3. No rule overrides a denied address, and a refused claim owns nothing.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import lru_cache
from typing import Final

from pyminuteman._util.port_ranges import has_port, joined, without
from pyminuteman.addresses import IPV4, IPV6, PORT_MAX, Address, Network, parse_address, parse_network
from pyminuteman.errors import MinutemanError
from pyminuteman.parsing.readers import many, network, port_range, setting, switch, text, whole
from pyminuteman.vips.claims import Claim, describe_claimant
from pyminuteman.vips.model import VIP, Backend, BackendKey, InvalidVIPError, VIPKey, VIPName
from pyminuteman.vips.naming.names import dns_name, vip_name

ANYBODY: Final = "*"
"""In a rule: any source, or any principal."""
_BITS: Final = {IPV4: 32, IPV6: 128}


class InvalidPolicyError(MinutemanError, ValueError):
    """A policy is invalid. Nothing was changed; the message says what is accepted."""


class Networks:
    """A set of addresses, given as networks (``198.18.0.0/15``, ``fd00::/8``) or single addresses.

    Raises:
        InvalidPolicyError: A network is invalid, or has bits set beyond its prefix.
    """

    __slots__ = ("_by_family", "texts")

    def __init__(self, *texts: Network) -> None:
        self.texts: Final = tuple(map(str, texts))
        try:
            parsed = sorted({parse_network(text) for text in texts})
        except ValueError as error:
            raise InvalidPolicyError(str(error)) from None
        self._by_family: Final = {
            of: tuple((size - prefix, bits) for family, bits, prefix in parsed if family == of) for of, size in _BITS.items()
        }

    def __contains__(self, address: Address) -> bool:
        family, value = _number(address)
        return any(value >> shift == bits for shift, bits in self._by_family[family])

    def first_octets(self) -> set[str]:
        """Internal. The numbers that its IPv4 addresses begin with."""
        octets: set[int] = set()
        for shift, bits in self._by_family[IPV4]:
            first, last = bits << shift, ((bits + 1) << shift) - 1
            octets.update(range(first >> 24, (last >> 24) + 1))
        return set(map(str, octets))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Networks) and self._by_family == other._by_family

    def __hash__(self) -> int:
        return hash(tuple(self._by_family.values()))

    def __repr__(self) -> str:
        return f"Networks({', '.join(map(repr, self.texts))})"


_NOWHERE: Final = Networks()
_NETWORKS: Final = many(network, lambda texts: Networks(*texts))
NEVER: Final = (
    ("the address of a cloud's metadata", Networks("169.254.169.254", "fd00:ec2::254")),
    ("loopback", Networks("127.0.0.0/8", "::1")),
    ("link-local", Networks("169.254.0.0/16", "fe80::/10")),
    ("multicast", Networks("224.0.0.0/4", "ff00::/8")),
    ("unspecified", Networks("0.0.0.0/8", "::")),
    ("broadcast", Networks("255.255.255.255")),
    ("an IPv4 address written as an IPv6 one", Networks("::ffff:0:0/96")),
)
"""Networks forbidden to VIPs and backends, with their descriptions."""
_NEVER_BEGINS: Final = frozenset().union(*(networks.first_octets() for _, networks in NEVER))
GUARDED_PORTS: Final = frozenset({22, 61420})
"""Host ports that by default no backend may use: SSH and gossip."""


@dataclass(frozen=True, slots=True)
class Rule:
    """The permissions of some claimants. The first rule that matches a claimant applies.

    Raises:
        InvalidPolicyError: An invalid port or port range.
    """

    source: str = setting(ANYBODY, text(r".{1,255}", "the name of a source, or *"))
    """The name of the source that the rule applies to, or ``*`` for any source."""
    principal: str = setting(ANYBODY, text(r".{0,255}", "a principal, or *"))
    """The principal that the rule applies to, or ``*`` for any. An empty string matches claims of the source itself."""
    # Empty by default, or a claimant could take another's address. A VIP in a range of names displaces the name there.
    vip_networks: Networks = setting(_NOWHERE, _NETWORKS)
    """The networks in which a VIP may have a fixed address. They should not overlap the ranges of ``[names]``."""
    names: bool = setting(True, switch)
    """Whether named VIPs are allowed."""
    ports: tuple[tuple[int, int], ...] = setting(((1, PORT_MAX),), many(port_range))
    """The ports that VIPs may use, such as ``"80"`` and ``"8000-8999"``."""
    backend_networks: Networks = setting(_NOWHERE, _NETWORKS)
    """Networks that backends may be in, besides the addresses that the source vouches for. If the rule names a source that
    operators write, such as a file, its backends may be in these networks only."""

    def __post_init__(self) -> None:
        for low, high in self.ports:
            if not 0 < low <= high <= PORT_MAX:
                raise InvalidPolicyError(f"{low}-{high} is not a range of ports (1 to {PORT_MAX}, the lower one first)")

    def fits(self, claim: Claim) -> bool:
        return self.covers(claim.source, claim.vip.principal)

    def covers(self, source: str, principal: str) -> bool:
        return self.source in {ANYBODY, source} and self.principal in {ANYBODY, principal}


class RefusalReason(StrEnum):
    """The reason for refusing a claim or one of its backends."""

    NO_RULE = "no rule of the policy is about this claimant"
    DENIED_ADDRESS = "nobody may claim this address"
    ADDRESS = "the claimant may not claim this address"
    NAME = "the claimant may not claim names"
    NO_NAME = "the name makes no DNS name"
    PORT = "the claimant may not claim this port"
    NOT_FLOATING = 'client_address = "keep" works only at a floating address'
    QUARANTINED = "the place belongs to another claimant"
    DENIED_BACKEND = "no backend may be at this address"
    GUARDED_PORT = "no VIP leads to this port of a host"
    BACKEND = "neither does the policy allow a backend at this address, nor does the source vouch for it"


@dataclass(frozen=True, slots=True)
class Refusal:
    """A refused claim or, with ``backend``, one refused backend of an accepted claim.

    Attributes:
        claimant: Source and principal.
        detail: The owner of the place, the kind of address, or the like. May be empty.
        allows_no_address: Whether the rule that has refused the VIP has no ``vip_networks`` at all.
    """

    vip: VIPKey
    claimant: tuple[str, str]
    node: str
    reason: RefusalReason
    detail: str = ""
    backend: BackendKey | None = None
    allows_no_address: bool = field(default=False, kw_only=True, compare=False, repr=False)

    def __str__(self) -> str:
        source, principal = self.claimant
        what = f"{self.vip}" if self.backend is None else f"{self.vip}: backend {self.backend}"
        who = describe_claimant(principal, source, self.node)
        return f"{what}, claimed by {who}: {self.reason}" + (f" ({self.detail})" if self.detail else "")


@dataclass(frozen=True, slots=True)
class Judgement:
    """The result of applying a policy to claims.

    Attributes:
        accepted: Accepted claims without their refused backends, sorted by place and claimant.
        refusals: The rest, with reasons, in the same order.
    """

    accepted: tuple[Claim, ...] = ()
    refusals: tuple[Refusal, ...] = ()

    def new_since(self, before: Judgement) -> tuple[Refusal, ...]:
        """The refusals that were not in an earlier judgement of the same places."""
        known = frozenset(before.refusals)
        return tuple(refusal for refusal in self.refusals if refusal not in known)


def place_of(key: VIPKey) -> str:
    """The unit of ownership: a named VIP's DNS name, with all its ports, or any other VIP's key."""
    return vip_name(key) or str(key)


@dataclass(frozen=True, slots=True)
class Policy:
    """The rules for claiming VIPs.

    The default lets everybody claim names, with backends that their source vouches for, and nobody claim addresses.
    """

    rules: tuple[Rule, ...] = (Rule(),)
    """The first that fits counts; a claimant that none fits is refused."""
    denied: Networks = setting(_NOWHERE, _NETWORKS)
    """Networks in which no VIP and no backend may be. Loopback, link-local, multicast and similar addresses are always denied.
    List the hosts' own networks here if a rule's ``vip_networks`` covers them."""
    guarded_ports: frozenset[int] = setting(GUARDED_PORTS, many(whole(1, PORT_MAX), frozenset))
    """Ports of the hosts that no backend may use, besides the cluster's and API's. Add the ports of the hosts' own services."""
    floating: frozenset[str] = field(default=frozenset(), kw_only=True, repr=False)
    """Internal. The floating addresses of this host."""

    def judge(self, claims: Iterable[Claim], hosts: Collection[str] = ()) -> Judgement:
        """Accept or refuse claims. They must include all claims on their places (:func:`place_of`).

        Args:
            claims: In any order.
            hosts: Addresses of this host and of every member, in canonical form: no VIP may be at one.
        """
        by_place: dict[str, list[Claim]] = {}
        for claim in claims:
            by_place.setdefault(place_of(claim.vip.key), []).append(claim)
        accepted: list[Claim] = []
        refusals: list[Refusal] = []
        for place in sorted(by_place):
            allowed: list[Claim] = []
            for claim in sorted(by_place[place], key=_precedence):
                refusal = self._refuse(claim, hosts)
                if refusal is None:
                    allowed.append(claim)
                else:
                    refusals.append(refusal)
            whole: set[tuple[int, frozenset[str]]] = set()
            for claim in allowed:
                owner = allowed[0].claimant
                copy = id(claim.vip), claim.vouched  # nodes that read the same source share the VIP's object
                if claim.claimant == owner and copy in whole:
                    accepted.append(claim)
                elif claim.claimant == owner:
                    accepted.append(self._without_refused_backends(claim, hosts, refusals))
                    if accepted[-1] is claim:
                        whole.add(copy)
                else:
                    source = f"source {owner[0] or '?'}"
                    detail = f"{place} belongs to " + (f"{owner[1]} ({source})" if owner[1] else source)
                    refusals.append(_refusal(claim, RefusalReason.QUARANTINED, detail))
        return Judgement(tuple(accepted), tuple(refusals))

    def depends_on_hosts(self, claim: Claim, addresses: Collection[str]) -> bool:
        """Whether the verdict on a claim depends on these addresses being hosts."""
        if claim.vip.key.host in addresses:
            return True
        for backend in claim.vip.backends:
            for place in backend.key, backend.local:
                if place is not None and place.address in addresses and self._guarded(claim.vip, place):
                    return True
        return False

    def _guarded(self, vip: VIP, place: BackendKey) -> int:
        """A guarded port to which the VIP leads at this place; 0 if there is none."""
        if place.port in self.guarded_ports:
            return place.port
        if not vip.settings.more_ports:
            return 0
        ports = vip.ports
        return min((port for port in self.guarded_ports if has_port(ports, port)), default=0)

    def _rule(self, claim: Claim) -> Rule | None:
        return next((rule for rule in self.rules if rule.fits(claim)), None)

    def _refuse(self, claim: Claim, hosts: Collection[str]) -> Refusal | None:
        """The refusal that a claim gets regardless of other claims, if any."""
        key, rule = claim.vip.key, self._rule(claim)
        if isinstance(key.host, str):
            kind = "the address of a host" if key.host in hosts else self._denied(key.host)
            if kind:
                return _refusal(claim, RefusalReason.DENIED_ADDRESS, kind)
        if rule is None:
            return _refusal(claim, RefusalReason.NO_RULE)
        verdict = _refuse_host(key.host, rule)
        if verdict is None and without(claim.vip.ports, joined(rule.ports)):
            ranges = " ".join(f"{low}-{high}" for low, high in rule.ports)
            verdict = RefusalReason.PORT, f"allowed: {ranges or 'none'}"
        if verdict is None and claim.vip.settings.keeps_clients and key.host not in self.floating:
            verdict = RefusalReason.NOT_FLOATING, ""
        if verdict is None:
            return None
        return replace(_refusal(claim, *verdict), allows_no_address=not rule.vip_networks.texts)

    def _without_refused_backends(self, claim: Claim, hosts: Collection[str], refusals: list[Refusal]) -> Claim:
        rule = self._rule(claim)
        kept: list[Backend] = []
        for backend in claim.vip.backends:
            verdict = self._refuse_backend(backend, claim, rule, hosts)
            if verdict is None:
                kept.append(backend)
            else:
                refusals.append(replace(_refusal(claim, *verdict), backend=backend.key))
        if len(kept) == len(claim.vip.backends):
            return claim
        return replace(claim, vip=claim.vip.with_backends(kept))

    def _refuse_backend(
        self, backend: Backend, claim: Claim, rule: Rule | None, hosts: Collection[str]
    ) -> tuple[RefusalReason, str] | None:
        places = [backend.key] if backend.local is None else [backend.key, backend.local]
        for place in places:
            address = place.address
            may_be_denied = self.denied.texts or ":" in address or address.partition(".")[0] in _NEVER_BEGINS
            if may_be_denied and (kind := self._denied(address)):  # the first test is far cheaper than parsing the address
                return RefusalReason.DENIED_BACKEND, kind
            if (port := self._guarded(claim.vip, place)) and (address in hosts or address == backend.agent):
                return RefusalReason.GUARDED_PORT, f"port {port} of {address}"
            if address in claim.vouched:
                continue
            if rule is None or address not in rule.backend_networks:
                return RefusalReason.BACKEND, address
        return None

    def _denied(self, address: str) -> str:
        """The description of a denied address; empty if it is allowed."""
        if kind := forbidden_kind(address):
            return kind
        return "denied by the policy" if self.denied.texts and address in self.denied else ""


@lru_cache(maxsize=4096)
def _number(address: Address) -> tuple[int, int]:
    """An address as family and integer. Cached, because many backends share few hosts."""
    family, packed = parse_address(address)
    return family, int.from_bytes(packed, "big")


@lru_cache(maxsize=1 << 16)
def forbidden_kind(address: str) -> str:
    """The kind of address in :data:`NEVER`, which no policy can allow; empty for any other."""
    return next((kind for kind, networks in NEVER if address in networks), "")


def _refuse_host(host: str | VIPName, rule: Rule) -> tuple[RefusalReason, str] | None:
    if isinstance(host, str):
        allowed = " ".join(rule.vip_networks.texts) or "none"
        return None if host in rule.vip_networks else (RefusalReason.ADDRESS, f"allowed: {allowed}")
    if not rule.names:
        return RefusalReason.NAME, ""
    try:
        dns_name(host)
    except InvalidVIPError as error:
        return RefusalReason.NO_NAME, str(error)
    return None


def _precedence(claim: Claim) -> tuple[int, tuple[str, str], str, tuple[int, bool, tuple[str, ...], int]]:
    """The lower order wins, then the lesser claimant; the other fields only make the output deterministic."""
    return claim.order, claim.claimant, claim.node, claim.vip.key.sort_key


def _refusal(claim: Claim, reason: RefusalReason, detail: str = "") -> Refusal:
    return Refusal(claim.vip.key, claim.claimant, claim.node, reason, detail)
