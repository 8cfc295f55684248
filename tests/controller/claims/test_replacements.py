"""What an edit on a live node does to an absent node's definition of the same VIP."""

from dataclasses import replace

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends import owners
from pyminuteman.controller.claims.absences import ABSENT, Notice, Rank
from pyminuteman.controller.claims.entries import encode
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.controller.claims.replacements import REPLACED
from pyminuteman.kv.operations import Assign
from pyminuteman.kv.store import Changes
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from tests.support.controller.lone_controller import API, HERE, ME, OTHER, OUTSIDE, THERE, WEB, Node, claimed, on
from tests.support.controller.member_states import members, record
from tests.support.controller.other_nodes import ALIVE, BY_HAND, DOWN, THIRD, THIRD_HOST, copy_of, lapse, publish, write
from tests.support.controller.probing_host import SILENT

OLD = claimed(on(OUTSIDE), on(THERE))
BOTH = {OUTSIDE: 1, THERE: 1}


def survivor(*, mine, theirs, third=None, away_seconds: float = 15) -> Node:
    """The other node's daemon is away, and its lease is running. Without a third node, this one hears nobody."""
    node = Node(own=mine | BY_HAND, others=theirs | BY_HAND)
    node.members = members((record(2, THERE), MemberStatus.UNHEARD))
    if third is not None:
        node.members = members((record(2, THERE), DOWN), (record(3, THIRD_HOST), ALIVE))
        write(node, THIRD, third | BY_HAND)
    node.begin()
    node.weights(after=away_seconds)
    return node


def define(node: Node, *vips: VIP) -> None:
    node.say(SourceSnapshot("file", SourceState.of(vips)))
    node.look()


def web(*hosts: str) -> VIP:
    return VIP(WEB, tuple(map(on, hosts)))


def tombstones(node: Node) -> dict[str, bytes]:
    return {key: value for key, value in node.controller.orphans.entries.items() if key.startswith(REPLACED)}


@pytest.mark.parametrize("copy", [OLD, claimed(on(THERE))], ids=["several hosts", "only the absent host"])
def test_the_edits_of_a_lone_survivor_hold_also_after_its_restart(copy) -> None:
    node = survivor(mine=copy, theirs=copy)
    define(node, web(HERE))
    assert node.weights() == {HERE: 1}
    assert on(THERE).key in node.look().dismissed, "its removal is not held back"
    define(node)
    publish(node)
    again = Node(own=node.replica.own(), others=copy | BY_HAND)
    again.begin()
    assert node.weights() == again.weights() == {}


def test_a_deletion_ends_only_that_vip_and_only_until_the_other_node_is_back() -> None:
    node = survivor(mine=OLD, theirs=OLD | claimed(on(HERE), key=API))
    define(node)
    assert node.weights() == {HERE: 1}
    node.members = members((record(2, THERE), ALIVE))
    assert (node.weights(), tombstones(node)) == ({HERE: 1} | BOTH, {})


def test_a_deletion_holds_when_the_survivor_gets_company_and_suspects_the_other_node() -> None:
    node = survivor(mine={}, theirs=OLD)
    define(node, web(HERE))
    define(node)
    for status in (MemberStatus.UNHEARD, MemberStatus.SUSPECT, DOWN):
        node.members = members((record(2, THERE), status), (record(3, THIRD_HOST), ALIVE))
        assert node.weights(after=0.5) == {}, status


def test_an_edit_ends_nothing_of_a_live_node_that_is_suspected() -> None:
    node = survivor(mine={}, theirs=OLD, away_seconds=0)
    for status in (ALIVE, MemberStatus.SUSPECT):
        node.members = members((record(2, THERE), status), (record(3, THIRD_HOST), ALIVE))
        node.look()
    define(node, web(HERE))
    assert (node.weights(after=15), tombstones(node)) == ({HERE: 1} | BOTH, {})


def test_a_node_that_is_merely_cut_off_ends_nothing() -> None:
    node = survivor(mine=claimed(Backend(HERE, 8080)), theirs=OLD)
    define(node, web(HERE))  # only the backend's host is new
    assert (node.weights(after=600), tombstones(node)) == ({HERE: 1} | BOTH, {})


def test_an_edit_waits_for_a_daemon_that_may_be_restarting() -> None:
    node = survivor(mine=OLD, theirs=OLD, away_seconds=1)
    define(node)
    assert node.weights(after=8) == BOTH
    assert node.weights(after=2) == {}


@pytest.mark.parametrize("theirs", [OLD, claimed(on(THERE))], ids=["a copy", "its own backends"])
@pytest.mark.parametrize("away_seconds", [1, 15])
def test_a_vip_that_is_defined_and_deleted_during_the_lease_stays_deleted(theirs, away_seconds: int) -> None:
    node = survivor(mine={}, theirs=theirs, third={}, away_seconds=away_seconds)
    for entries in (claimed(on(THIRD_HOST)), {}):
        write(node, THIRD, entries | BY_HAND)
        node.look()
    lapse(node)
    assert node.weights() == node.weights(after=60) == {}
    assert Notice.decode(node.controller.orphans.entries[f"{ABSENT}{OTHER}"]).rank.removals == 1


def test_late_news_of_a_file_that_was_moved_to_the_absent_node_ends_nothing() -> None:
    node = survivor(mine={}, theirs=OLD, third=OLD)
    write(node, THIRD, BY_HAND)
    assert node.weights(after=30) == BOTH


def test_a_node_that_leaves_has_edited_nothing() -> None:
    node = survivor(mine=claimed(on(HERE)), theirs=OLD, third=claimed(on(HERE)))
    write(node, THIRD, {})
    assert node.weights(after=30) == {HERE: 1} | BOTH


@pytest.mark.parametrize("has_lapsed", [True, False])
def test_a_hosts_own_backends_stay_beside_the_others_until_the_vip_is_deleted(has_lapsed: bool) -> None:
    node = survivor(mine=claimed(on(HERE)), theirs=claimed(on(THERE)), third={})
    if has_lapsed:
        lapse(node)
    define(node, replace(web(HERE), settings=VIPSettings("rr")))
    assert node.weights(after=60) == {HERE: 1, THERE: 1}
    node.network.answers = {THERE: SILENT}
    assert node.weights(after=60) == {HERE: 1}
    node.network.answers = {}
    assert node.weights(after=60) == {HERE: 1, THERE: 1}
    define(node)
    assert node.weights() == {}


def test_a_node_that_never_knew_a_host_uses_its_udp_backend_only_while_it_answers() -> None:
    logs = VIPKey.udp("11.0.0.1", 514)
    node = Node(own=claimed(on(HERE), key=logs) | BY_HAND)
    node.network.answers = {THERE: SILENT}
    node.begin()
    write(node, THIRD, copy_of(claimed(on(THERE), key=logs), Rank((1, 9))))
    for seconds in (0, 5, 60):
        assert not node.weights(after=seconds).get(THERE)
    node.network.answers = {}
    assert node.weights(after=30) == {HERE: 1, THERE: 1}


def test_a_hosts_own_udp_backend_on_a_second_network_is_used_only_while_it_answers() -> None:
    logs = VIPKey.udp("11.0.0.1", 514)
    node = survivor(mine=claimed(on(HERE), key=logs), theirs=claimed(on(OUTSIDE), key=logs), third={})
    node.replica.update(owners.key_of(OTHER), [Assign(owners.encode([OUTSIDE]))], 2.0)
    lapse(node)
    assert node.weights(after=30) == {HERE: 1, OUTSIDE: 1}
    node.network.answers = {OUTSIDE: SILENT, THERE: SILENT}
    assert node.weights(after=30) == {HERE: 1}


def test_a_lone_survivor_probes_such_a_backend_although_the_lease_never_ends() -> None:
    logs = VIPKey.udp("11.0.0.1", 514)
    node = survivor(mine=claimed(on(HERE), key=logs), theirs=claimed(on(OUTSIDE), key=logs))
    node.replica.update(owners.key_of(OTHER), [Assign(owners.encode([OUTSIDE]))], 2.0)
    at_once(node.controller.update(Changes(everything=True)))
    node.network.answers = {THERE: SILENT}
    assert node.weights(after=30) == {HERE: 1, OUTSIDE: 1}
    node.network.answers = {OUTSIDE: SILENT, THERE: SILENT}
    assert node.weights(after=30) == {HERE: 1}


def test_a_reinstalled_host_replaces_its_own_backends() -> None:
    node = survivor(mine={}, theirs=claimed(on(THERE, 81)), third={})
    node.members |= members((record(3, THERE), ALIVE))
    write(node, THIRD, encode([Claim(web(THERE), "file")]) | BY_HAND)
    assert node.look().resolutions[WEB].vip.backends == (on(THERE),)


def test_a_definition_in_another_source_replaces_even_a_hosts_own_backends() -> None:
    node = survivor(mine={}, theirs=claimed(on(THERE)), third={})
    write(node, THIRD, claimed(on(HERE), source="deploy") | dict.fromkeys(BY_HAND, b"deploy"))
    assert node.weights() == {HERE: 1}


def test_a_tombstone_holds_on_other_nodes_for_one_version_and_few_of_them_repeat_it() -> None:
    editor, node = survivor(mine=OLD, theirs=OLD), survivor(mine={}, theirs=OLD)
    define(editor)
    crowd = [replace(record(0, f"10.0.1.{number}"), id=NodeId(number.to_bytes(16))) for number in range(1, 10)]
    node.members |= members(*((node, ALIVE) for node in crowd))
    write(node, crowd[0].id, tombstones(editor) | {f"{REPLACED}nobody": b"\xff"})
    assert (node.weights(), tombstones(node)) == ({}, {})
    write(node, OTHER, OLD | BY_HAND)
    assert node.weights() == BOTH


def test_a_node_that_is_back_voids_the_tombstones_on_its_definitions() -> None:
    node = Node(own=OLD | BY_HAND, others={f"{REPLACED}{ME}/{next(iter(OLD))}": b"2 5"})
    node.begin()
    assert (node.weights(after=5), tombstones(node)) == (BOTH, {REPLACED: b""})


def test_a_node_keeps_the_old_definition_until_it_has_the_new_one() -> None:
    editor, node = survivor(mine=OLD, theirs=OLD), survivor(mine={}, theirs=OLD)
    define(editor, web(HERE))
    write(node, THIRD, tombstones(editor))
    assert node.weights() == BOTH
    write(node, THIRD, tombstones(editor) | claimed(on(HERE)))
    assert node.weights() == {HERE: 1}
