"""What a node has to say of all its sources."""

from collections.abc import Collection
from dataclasses import replace
from random import Random

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import ClaimTable, encode
from pyminuteman.controller.claims.own import ClaimCache, OwnClaims, SourceSnapshot, claim_entries, own_claims
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey
from pyminuteman.vips.policy import Networks, Policy, Rule
from pyminuteman.vips.table.desired import DesiredTable

ME, OTHER = NodeId(b"\1" * 16), NodeId(b"\2" * 16)
HERE, THERE = "10.0.0.1", "10.0.0.2"
KEYS = [VIPKey.tcp(f"11.0.0.{last}", 80) for last in range(1, 5)]


def vip(number: int, address: str = HERE) -> VIP:
    return VIP(KEYS[number], (Backend(address, 80),))


def table(*claims: tuple[NodeId, Claim]) -> ClaimTable:
    found = ClaimTable()
    for owner, claim in claims:
        for key, value in encode([claim]).items():
            found.update(owner, key, value)
    return found


def said(
    claims: ClaimTable, *sources: SourceSnapshot, inherited: Collection[tuple[str, VIPKey]] = ()
) -> tuple[set[str], set[str]]:
    found = at_once(
        own_claims(
            sources,
            claims,
            node=ME,
            judge=DesiredStateBuilder(claims, DesiredTable(), Policy()),
            own_addresses={HERE},
            hosts={THERE},
            inherited=inherited,
        )
    )
    assert found.published.wrong is found.local.wrong
    return set(found.published.names.values()), set(found.local.names.values())


def test_an_unread_source_keeps_its_claims() -> None:
    claims = table(
        (ME, Claim(vip(0), "a", str(ME))), (ME, Claim(vip(1), "b", str(ME))), (OTHER, Claim(vip(2), "a", str(OTHER)))
    )
    assert said(claims, SourceSnapshot("a", None), SourceSnapshot("b", SourceState())) == ({str(KEYS[0])}, set())
    assert said(claims, SourceSnapshot("a", SourceState()), SourceSnapshot("b", None)) == ({str(KEYS[1])}, set())


def test_a_vip_with_an_invalid_description_keeps_its_claim() -> None:
    claims = table(*((ME, Claim(vip(number, THERE), "a", str(ME))) for number in range(3)))
    before = [("a", KEYS[0]), ("a", KEYS[2])]
    for unknown, stands in (({KEYS[1]}, {1}), ({None}, {2}), ({None, KEYS[1]}, {1, 2}), ({KEYS[3]}, set()), ((), set())):
        state = SourceState.of([vip(0)], unknown=unknown)
        assert said(claims, SourceSnapshot("a", state), inherited=before) == (
            {str(KEYS[number]) for number in {0, *stands}},
            set(),
        )


def test_local_only_claims_are_kept_apart() -> None:
    both = SourceState.of([vip(0), vip(1, "10.0.0.9")])
    assert said(ClaimTable(), SourceSnapshot("a", both, "none")) == (set(), {str(KEYS[0]), str(KEYS[1])})
    assert said(ClaimTable(), SourceSnapshot("a", both, "own")) == ({str(KEYS[0])}, set())


def test_the_claim_cache_does_not_change_the_result() -> None:
    rng, memory, claims = Random(1), ClaimCache(), ClaimTable()  # noqa: S311 - of a test
    wanted: dict[str, dict[VIPKey, VIP]] = {"a": {}, "b": {}}
    hosts, worked_out, said_in_all = {THERE}, 0, 0
    for _ in range(300):
        name, key = rng.choice("ab"), rng.choice(KEYS)
        wanted[name].pop(key, None)
        if rng.random() < 0.8:
            places = ((address, rng.choice(("", HERE, THERE))) for address in (HERE, THERE, "10.0.0.9") if rng.random() < 0.5)
            wanted[name][key] = VIP(key, tuple(Backend(address, 80, agent=agent) for address, agent in places))
        if rng.random() < 0.2:  # somebody else claims it, too, and may have been first
            said_there = Claim(VIP(key), rng.choice("ab"), str(OTHER), order=rng.randrange(3))
            for entry, value in encode([said_there]).items():
                claims.update(OTHER, entry, rng.choice((value, None)))
        if rng.random() < 0.1:
            hosts = set(rng.sample((THERE, "10.0.0.9"), rng.randrange(3)))
        if rng.random() < 0.02:
            wanted["a"][VIPKey.tcp("11.0.0.9", 80)] = VIP(VIPKey.tcp("11.0.0.9", 80), principal="p" * 255)
        publish = rng.choice(("all", "all", "own", "none"))
        sources = [
            SourceSnapshot("a", SourceState.of(wanted["a"].values()), publish, vouch=True),
            SourceSnapshot("b", SourceState.of(wanted["b"].values())),
        ]

        def say(memory: ClaimCache | None) -> OwnClaims:
            return at_once(
                own_claims(
                    sources,  # noqa: B023 - called within this turn
                    claims,
                    node=ME,
                    judge=DesiredStateBuilder(claims, DesiredTable(), Policy()),
                    own_addresses={HERE},
                    hosts=hosts,  # noqa: B023
                    inherited=(),
                    memory=memory,
                )
            )

        before = {id(entry) for known in memory.known.values() for entry in known.values()}
        assert say(memory) == say(None)
        now = [entry for known in memory.known.values() for entry in known.values()]
        worked_out, said_in_all = worked_out + sum(id(entry) not in before for entry in now), said_in_all + len(now)
    assert worked_out < said_in_all / 1.5


def test_a_claim_that_cannot_be_encoded_is_reported_and_the_others_are_kept() -> None:
    good = Claim(vip(1), "web")
    found = claim_entries([Claim(vip(0), "\ud800"), good])
    assert (found.entries, list(found.wrong)) == (encode([good]), [str(KEYS[0])])


ALLOWED, DENIED = (Backend(HERE, 80),), (Backend("192.0.2.1", 80),)


@pytest.mark.parametrize(
    ("first", "rival", "holder", "publish", "winner"),
    [
        pytest.param(("a", ALLOWED), ("b", ALLOWED), "b", "all", "a", id="both are accepted"),
        pytest.param(("stranger", ALLOWED), ("b", ALLOWED), "", "all", "b", id="the claim is refused"),
        pytest.param(("a", DENIED), ("b", ALLOWED), "", "all", "b", id="all backends are refused"),
        pytest.param(("a", DENIED), ("stranger", ALLOWED), "", "all", "a", id="the rival is refused too"),
        pytest.param(("a", ()), ("b", ALLOWED), "a", "all", "a", id="the holder's backends are down"),
        pytest.param(("a", ()), ("b", ALLOWED), "b", "all", "b", id="a claimant without backends takes nothing"),
        pytest.param(("a", (Backend(THERE, 80),)), ("b", ALLOWED), "", "own", None, id="the winner is on another host"),
    ],
)
def test_a_rival_gets_the_vip_of_a_refused_claimant(first, rival, holder, publish, winner) -> None:
    rule = Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.0/8"))
    policy = Policy((replace(rule, principal="a"), replace(rule, principal="b")))
    claims = table((ME, Claim(VIP(KEYS[0], principal=holder), "s", str(ME)))) if holder else ClaimTable()
    one, other = (VIP(KEYS[0], backends, principal=principal) for principal, backends in (first, rival))
    source = SourceSnapshot("s", SourceState((one,), rivals=(replace(other, principal="nobody"), other, vip(1))), publish)
    judge = DesiredStateBuilder(claims, DesiredTable(), policy)
    found = at_once(own_claims([source], claims, node=ME, judge=judge, own_addresses={HERE}, hosts={THERE}, inherited=()))
    assert [accepted.principal for accepted in found.accepted["s"]] == ([winner] if winner else [])


def said_with(memory: ClaimCache, source: SourceSnapshot, claims: ClaimTable, hosts: Collection[str] = ()) -> OwnClaims:
    judge = DesiredStateBuilder(claims, DesiredTable(), Policy())
    return at_once(
        own_claims([source], claims, node=ME, judge=judge, own_addresses={HERE}, hosts=hosts, inherited=(), memory=memory)
    )


def test_a_cached_claim_is_described_again_when_its_backend_turns_out_to_be_on_a_host_of_the_cluster() -> None:
    memory, claims, source = ClaimCache(), ClaimTable(), SourceSnapshot("a", SourceState.of([vip(0, THERE)]))
    before = said_with(memory, source, claims)
    after = said_with(memory, source, claims, {THERE})
    assert after == said_with(ClaimCache(), source, claims, {THERE})
    assert after != before


@pytest.mark.parametrize("claimant", ["b", "a"], ids=["another source", "the same source"])
def test_a_cached_claim_is_described_again_when_a_claim_of_another_node_changes_its_order(claimant: str) -> None:
    memory, source = ClaimCache(), SourceSnapshot("a", SourceState.of([vip(0)]))
    before = said_with(memory, source, ClaimTable())
    claims = table((OTHER, Claim(vip(0, THERE), claimant, str(OTHER), order=3)))
    after = said_with(memory, source, claims)
    assert after == said_with(ClaimCache(), source, claims)
    assert after != before


@pytest.mark.parametrize(("holder_wins", "winner"), [(True, "b"), (False, "a")])
def test_a_rival_that_holds_the_vip_keeps_it_if_the_source_says_so(holder_wins: bool, winner: str) -> None:
    rule = Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.0/8"))
    policy = Policy((replace(rule, principal="a"), replace(rule, principal="b")))
    first, rival = (VIP(KEYS[0], ALLOWED, principal=principal) for principal in "ab")
    claims = table((ME, Claim(rival, "s", str(ME))))
    source = SourceSnapshot("s", SourceState((first,), rivals=(rival,), holder_wins=holder_wins))
    judge = DesiredStateBuilder(claims, DesiredTable(), policy)
    found = at_once(own_claims([source], claims, node=ME, judge=judge, own_addresses={HERE}, hosts={THERE}, inherited=()))
    assert [accepted.principal for accepted in found.accepted["s"]] == [winner]


@pytest.mark.parametrize(
    ("claimed", "winner"),
    [
        ("", "copy"),
        ("web:9", "web"),
        ("web:9 copy:1", "copy"),  # the first is stale
        ("web:2 copy:1", "web"),
        ("web:2 copy:1 copy:1", "copy"),
    ],
)
def test_of_two_services_of_one_principal_most_claims_decide_and_then_seniority(claimed: str, winner: str) -> None:
    def described(text: str) -> VIP:
        service, _, port = text.partition(":")
        return VIP(KEYS[0], (Backend("10.0.0.9", int(port)),), principal="a", service=service)

    policy = Policy((Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.0/8")),))
    nodes = {NodeId(bytes([number]) * NodeId.SIZE): text for number, text in enumerate(claimed.split())}
    claims = table(*((node, Claim(described(text), "s", str(node))) for node, text in nodes.items()))
    state = SourceState((described("copy:1"),), rivals=(described("web:2"),), holder_wins=True, seniority={"web": 1, "copy": 2})
    judge = DesiredStateBuilder(claims, DesiredTable(), policy)
    sources = [SourceSnapshot("s", state)]
    found = at_once(own_claims(sources, claims, node=ME, judge=judge, own_addresses={HERE}, hosts={THERE}, inherited=()))
    assert [accepted.service for accepted in found.accepted["s"]] == [winner]
