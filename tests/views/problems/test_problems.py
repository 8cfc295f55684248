"""Problems of names, settings and dead nodes, and whose failed check is shown for a backend."""

from dataclasses import replace

import pytest

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.evidence.shared_results import VIPVerdict
from pyminuteman.controller.claims.edits import Kept
from pyminuteman.controller.refusals import RECENT_SECONDS, Refusals
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.ipvs import ForwardingMethod
from pyminuteman.membership import Member, MemberStatus
from pyminuteman.sources.base import SourceProblem, SourceState, SourceStatus
from pyminuteman.views.problems import problems
from pyminuteman.vips.choosing.standing import Finder, Finding, Standing
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPSettings
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.api.double import DEAD, ME, OTHER, TWO, WEB, observation, record
from tests.support.api.answers import backends, texts


def claiming(*settings: VIPSettings) -> Observation:
    """The example node, with one claim on the same VIP for each of these settings."""
    table = DesiredTable()
    table.replace(
        [Claim(VIP(WEB, (Backend("10.0.0.1", 80),), setting), f"s{number}") for number, setting in enumerate(settings)]
    )
    return observation(desired=table.refresh(lambda _: Reach.UP))


def test_a_name_that_live_nodes_share_is_a_problem() -> None:
    (text,) = texts("name", observation(me=record(ME, "two", "10.0.0.1")))
    assert text.startswith("several nodes are called two,")
    assert texts("name", observation(me=record(ME, "three", "10.0.0.1"))) == [], "the other node of that name is down"


@pytest.mark.parametrize(
    ("release", "is_named"), [(None, True), ("0.9.0", True), ("0.10.1", True), ("0.11.0.dev1", False), ("1.0.0", False)]
)
def test_a_live_member_of_too_old_a_release_is_named(release: str | None, is_named: bool) -> None:
    members = {
        node: replace(member, record=replace(member.record, release=release)) for node, member in observation().members.items()
    }
    said = [text for text in texts("member", observation(members=members)) if "older than 0.11.0" in text]
    assert [text.partition(" is older")[0] for text in said] == ["the release on two"] * is_named


def test_what_a_refused_edit_has_left_in_use_is_one_problem() -> None:
    kept = Kept("web", "tcp://198.18.0.1:80", "tcp://192.18.0.1:80")
    runner = replace(observation().runners[0], state=SourceState(), kept=(kept, kept))
    (text,) = texts("source_problem", observation(runners=(runner,)))
    assert "tcp://198.18.0.1:80 (and 1 more) stays in use, because the edit that removed it added tcp://192.18.0.1:80" in text


def test_a_source_problem_is_sorted_by_its_fields_and_not_by_its_words() -> None:
    broken = SourceProblem("a.toml", "no TOML")
    problems = broken, SourceProblem("b.toml", "the host name is too long"), SourceProblem("c.toml", "no db", kind="unresolved")
    status = SourceStatus(reason="in other words", problem=broken)
    runner = replace(observation().runners[0], state=SourceState((), problems), status=status)
    assert texts("source_problem", observation(runners=(runner,))) == [
        "source web: c.toml: no db",
        "source web: an entry is ignored: b.toml: the host name is too long",
    ]


def test_conflicting_settings_are_one_problem() -> None:
    (text,) = texts("conflict", claiming(VIPSettings("rr"), VIPSettings("lc"), VIPSettings("wrr")))
    assert text.startswith(f"{WEB}: scheduler is rr in source s0 and lc in source s1.")
    assert "1 more conflict" in text


def test_preferring_a_tag_that_this_node_lacks_is_a_problem() -> None:
    assert texts("prefer", claiming(VIPSettings(prefer="zone"))) == [
        f"{WEB}: prefer = 'zone' has no effect here. Add that tag to node.tags"
    ]
    assert texts("prefer", claiming(VIPSettings(prefer="rack"))) == []


ON_NODES = Backend("10.0.0.1", 80), Backend("10.0.0.2", 80)


@pytest.mark.parametrize(
    ("pool", "settings", "bounces"),
    [
        (ON_NODES, {}, True),
        (ON_NODES, {"forward": ForwardingMethod.TUNNEL, "scheduler": "sh"}, True),
        (ON_NODES, {"prefer": "rack"}, True),
        (ON_NODES, {"forward": ForwardingMethod.MASQUERADE}, False),
        (ON_NODES, {"scheduler": "mh"}, True),
        (ON_NODES, {"scheduler": "fo"}, False),
        (ON_NODES, {"prefer": "host"}, False),
        ((ON_NODES[0], replace(ON_NODES[1], backup=True)), {}, False),
        ((ON_NODES[0], replace(ON_NODES[1], weight=0)), {}, False),
        ((ON_NODES[0], Backend("192.0.2.1", 80)), {}, False),  # another address of the same node
        ((ON_NODES[0], Backend("10.0.0.8", 80), Backend("10.0.0.9", 80)), {}, False),
    ],
)
def test_routed_servers_on_several_nodes_are_a_problem_unless_the_nodes_agree(pool, settings, bounces) -> None:
    table = DesiredTable()
    table.replace([Claim(VIP(WEB, pool, VIPSettings(**{"forward": ForwardingMethod.ROUTE, **settings})))])
    found = texts("routing", observation(desired=table.refresh(lambda _: Reach.UP)))
    assert [text.endswith('Give the VIP prefer = "host"') for text in found] == [True] * bounces


def test_the_kept_claims_of_a_dead_node_are_one_problem() -> None:
    (text,) = texts("orphaned", observation(orphans=tuple(Claim(VIP(WEB), source, str(DEAD)) for source in "ab")))
    assert text.startswith(f"three is down, and no other node lists its backends for {WEB}.")


@pytest.mark.parametrize("reason", ["status 503", ""])
def test_a_check_of_the_vip_that_another_node_makes_hides_the_default_check(reason: str) -> None:
    """The default check of this backend says "refused", which does not count behind a VIP with a check of its own."""
    seen = replace(observation(), verdicts={(WEB, TWO): VIPVerdict(Verdict.BAD, reason, OTHER)})
    seen = replace(seen, standings={(WEB, TWO): Standing(finding=Finding(Finder.CHECK, reason, OTHER))})
    (row,) = [row for vip in backends(seen)["vips"] for row in vip["backends"] if row["cause"] == "unhealthy"]
    assert row["detail"] == reason


def test_a_fresh_crash_comes_first_among_many_old_problems() -> None:
    nodes = [NodeId(bytes([number]) * 16) for number in range(50, 250)]
    members = {node: Member(record(node, f"i-{at}", f"10.0.1.{at}"), MemberStatus.DOWN, at) for at, node in enumerate(nodes)}
    orphans = tuple(Claim(VIP(WEB, ()), "web", node=str(node)) for node in nodes)
    seen = observation(members=members, orphans=orphans, notices=(("host", "a fault"),) * 200)
    assert len(problems(seen)) == 100
    for kind in ("member", "orphaned"):
        first, *_, last = texts(kind, seen)
        assert first.startswith("i-199 ")
        assert last.startswith("190 more ")


def test_several_ignored_entries_of_a_source_are_one_problem() -> None:
    state = SourceState((), (SourceProblem("a.toml", "no TOML"), SourceProblem("b.toml", "no port")))
    runner = replace(observation().runners[0], state=state)
    assert texts("source_problem", observation(runners=(runner,))) == [
        "source web: 2 entries are ignored. The first is a.toml: no TOML"
    ]


def test_a_vip_without_backends_is_a_problem_only_while_it_refuses_clients() -> None:
    table = DesiredTable()
    table.replace([Claim(VIP(WEB))])
    idle = observation(desired=table.refresh(lambda _: Reach.UP))
    assert texts("backends", idle) == []
    assert texts("backends", replace(idle, refused={WEB: Refusals(1, idle.moment.clock - RECENT_SECONDS - 1)})) == []
    assert texts("backends", replace(idle, refused={WEB: Refusals(1, idle.moment.clock)})) == [
        f"{WEB} refuses its clients: its source has no backend that is ready. Start or repair an instance, or remove the VIP"
    ]


def test_a_vip_whose_backends_are_all_out_is_a_problem_that_counts_them() -> None:
    pool = tuple(replace(backend, agent=backend.address) for backend in ON_NODES)
    table = DesiredTable()
    table.replace([Claim(VIP(WEB, pool, VIPSettings(when_all_fail="refuse")))])
    (text,) = texts("backends", observation(desired=table.refresh(lambda _: Reach.DOWN)))
    assert text.startswith(f"{WEB} refuses its clients: all 2 backends are out.")
