"""What becomes of the claims of a node that has died."""

from __future__ import annotations

from dataclasses import replace
from itertools import count

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import encode
from pyminuteman.controller.claims.orphans import PREFIX
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.controller.controller import RESTARTING, SHUTTING_DOWN
from pyminuteman.controller.operators import forgotten
from pyminuteman.kv.operations import Assign, SharedKey
from pyminuteman.kv.store import Changes
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, VIPSettings
from tests.controller.backends import REFUSED, SILENT
from tests.controller.test_controller import API, HERE, ME, OTHER, OUTSIDE, THERE, WEB, Node, claimed, on
from tests.controller.test_reachability import members, record

ALIVE, DOWN, LEFT = MemberStatus.ALIVE, MemberStatus.DOWN, MemberStatus.LEFT
EPOCHS = count(2)


def write(node: Node, owner: NodeId, entries) -> None:
    """Replace another node's entries."""
    node.replica.owners.begin(owner, next(EPOCHS), list(entries.items()))
    node.update()


def bereft(*backends, status: MemberStatus = DOWN, answers=None) -> Node:
    """A node that has seen the entries of another one vanish."""
    node = Node(others=claimed(*backends))
    node.members = members((record(2, THERE), ALIVE))
    node.begin()
    node.look()
    node.members, node.network.answers = members((record(2, THERE), status)), answers or {}
    node.weights(after=60)
    write(node, OTHER, {})
    return node


def publish(node: Node) -> None:
    gone = dict.fromkeys(key for key in node.replica.own() if key.startswith(PREFIX))
    node.replica.change_own(gone | node.controller.orphans.entries)
    at_once(node.controller.update(Changes(own=frozenset(gone | node.controller.orphans.entries))))


def test_a_vip_outlives_its_claimant_while_a_backend_answers() -> None:
    node = bereft(on(HERE), on(OUTSIDE))
    assert node.weights() == node.weights(after=3600) == {HERE: 1, OUTSIDE: 1}
    assert [claim.node for claim in node.controller.orphans.kept.values()] == [str(OTHER)]
    assert len(node.network.probed) < 3600 / 3
    node.network.answers = {HERE: REFUSED, OUTSIDE: REFUSED}
    assert node.weights(after=15)
    node.network.answers = {HERE: REFUSED}
    assert node.weights(after=60) == {HERE: 0, OUTSIDE: 1}
    node.network.answers = {HERE: REFUSED, OUTSIDE: REFUSED}
    assert node.weights(after=40) == {}
    assert node.look().dismissed == {on(HERE).key, on(OUTSIDE).key}, "its removal is not held back"
    node.weights(after=70)
    assert node.look().dismissed == set()


@pytest.mark.parametrize("away_seconds", [0, 30, 600])
def test_a_shutdown_takes_out_the_backends_of_its_host_until_they_answer_again(away_seconds: int) -> None:
    claims, before = claimed(on(HERE), on(THERE)), record(2, THERE)
    last_words = claims | {RESTARTING: b"", SHUTTING_DOWN: b"%d" % before.epoch}
    node = Node(others=claims)
    node.members = members((before, ALIVE))
    node.begin()
    assert node.weights() == {HERE: 1, THERE: 1}
    write(node, OTHER, last_words)
    assert node.weights(after=1) == {HERE: 1}, "although it still answers"
    node.members, node.network.answers = members((before, DOWN)), {THERE: SILENT}
    for second in range(away_seconds):
        if second == 60:
            write(node, OTHER, {})
        assert node.weights(after=1) == {HERE: 1}
    node.members, node.network.answers = members((replace(before, epoch=before.epoch + 1), ALIVE)), {THERE: REFUSED}
    write(node, OTHER, last_words)
    assert node.weights() == node.weights(after=5) == {HERE: 1, THERE: 0}
    node.network.answers = {}
    assert node.weights(after=30) == {HERE: 1, THERE: 1}


def test_what_was_only_on_the_dead_host_goes_with_the_lease() -> None:
    assert bereft(on(THERE), answers={THERE: SILENT}).weights() == {}


@pytest.mark.parametrize("status", [ALIVE, LEFT])
def test_a_node_that_withdraws_its_claims_or_leaves_has_no_orphans(status: MemberStatus) -> None:
    assert bereft(on(HERE), status=status).weights() == {}


@pytest.mark.parametrize(("seconds", "dismissed"), [(1, {on(HERE).key}), (40, set())])
def test_what_a_node_withdraws_just_before_it_leaves_is_not_held_back(seconds: float, dismissed) -> None:
    node = bereft(on(HERE), status=ALIVE)
    assert node.look().dismissed == set()
    write(node, OTHER, claimed(on(OUTSIDE), key=API))
    write(node, OTHER, {})
    node.weights(after=seconds)
    node.members = members((record(2, THERE), LEFT))
    assert node.look().dismissed == dismissed


@pytest.mark.parametrize("known", [members((record(2, THERE), DOWN)), {}])
def test_a_withdrawal_that_arrives_after_the_death_counts(known) -> None:
    node = Node(others=claimed(on(HERE)) | claimed(on(OUTSIDE), key=API))
    node.members = known
    node.begin()
    write(node, OTHER, claimed(on(HERE)))
    assert node.weights() == {HERE: 1}


@pytest.mark.parametrize(
    ("live", "weights"),
    [
        (VIP(WEB, (on(HERE),)), {HERE: 1, THERE: 1}),
        (VIP(WEB, (on(HERE), replace(on(THERE), weight=5))), {HERE: 1, THERE: 5}),
        (VIP(WEB, (on(HERE),), VIPSettings("rr")), {HERE: 1}),
    ],
)
def test_a_live_claim_replaces_all_but_the_backends_on_the_dead_nodes_own_host(live: VIP, weights) -> None:
    node = bereft(on(THERE), on(OUTSIDE))
    assert node.weights(after=1) == {THERE: 1, OUTSIDE: 1}
    source = SourceSnapshot("file", SourceState.of([live]))
    node.say(source)
    assert node.weights(source, after=30) == weights


@pytest.mark.parametrize(("claims", "at_once_has"), [(claimed(on(OUTSIDE)), {OUTSIDE: 1}), ({}, {THERE: 1})])
def test_a_node_that_returns_speaks_for_itself_again(claims, at_once_has) -> None:
    node = bereft(on(THERE))
    node.weights(after=1)
    node.members = {OTHER: replace(node.members[OTHER], status=ALIVE, since=node.network.now)}
    write(node, OTHER, claims)
    assert node.weights(after=5) == at_once_has
    assert THERE not in node.weights(after=20)


def test_a_published_orphan_outlives_a_restart_and_ends_everywhere() -> None:
    first = bereft(on(HERE))
    first.weights(after=1)
    publish(first)
    again = Node(own=first.replica.own() | {f"{PREFIX}nobody/vip/0": b""})
    again.begin()
    assert again.controller.orphans.entries == first.controller.orphans.entries
    assert again.weights(after=60) == {HERE: 1}
    again.network.answers = {HERE: REFUSED}
    assert (again.weights(after=60), again.controller.orphans.entries) == ({HERE: 1}, {}), "a copy is still published"
    publish(again)
    assert (again.weights(), again.look().dismissed) == ({}, {on(HERE).key})


def test_only_the_first_nodes_publish_and_one_stops_when_enough_others_have_begun() -> None:
    lower = [replace(record(0, f"10.0.1.{number}"), id=NodeId(bytes(15) + bytes([number]))) for number in (1, 2, 3)]
    crowd = members(*((one, ALIVE) for one in lower))
    node = bereft(on(HERE))
    node.look()
    publish(node)
    entries = node.controller.orphans.entries
    node.members |= crowd
    for one in lower:
        node.look()
        assert node.controller.orphans.entries == entries != {}
        write(node, one.id, entries)
    assert (node.weights(), node.controller.orphans.entries) == ({HERE: 1}, {})


def test_an_orphan_of_this_node_itself_is_ignored() -> None:
    copies = {f"{PREFIX}{ME}/{key}": value for key, value in encode([Claim(VIP(WEB, (on(HERE),)))]).items()}
    node = Node(others=copies)
    node.begin()
    assert node.weights() == {}


@pytest.mark.parametrize("has_lapsed", [True, False])
def test_a_forgotten_member_loses_its_claims_and_its_address_until_it_is_back(has_lapsed: bool) -> None:
    node = bereft(on(HERE), answers={THERE: SILENT})
    if not has_lapsed:
        write(node, OTHER, claimed(on(HERE)))
    assert node.weights() == {HERE: 1}
    for name in (str(OTHER), "nobody"):
        node.replica.update(SharedKey.register(forgotten.PREFIX + name), [Assign(bytes(8))], 2.0)
    node.update()
    assert (node.weights(), node.look().dismissed) == ({}, {on(HERE).key})
    assert (node.controller.members(), node.controller.has_daemon(THERE)) == ({}, False)
    node.members = members((record(2, THERE), ALIVE))
    write(node, OTHER, claimed(on(HERE)))
    assert node.weights() == {HERE: 1}
