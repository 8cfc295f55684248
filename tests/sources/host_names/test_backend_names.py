"""Which backends the host names of a file give, and what stays while a name has no address."""

import json

import pytest
import trio

from pyminuteman.cli.vips.views import format_vips
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.controller.status.snapshot import RunnerStatus
from pyminuteman.sources.base import SourceStatus
from pyminuteman.sources.file import FileSource
from pyminuteman.sources.host_names.address_cache import Answer
from pyminuteman.sources.host_names.backend_names import BackendNames
from pyminuteman.sources.host_names.name_moves import NameMoves
from pyminuteman.views.problems import node as node_problems
from pyminuteman.vips.model import Backend, BackendKey
from tests.api.double import observation
from tests.sources.support import Resolver
from tests.support.controller.lone_controller import SERVICE, Node, claimed
from tests.support.sources.named_backends import ANSWERS, FAILED, WEB, addresses, state_of

STRICT = WEB | {"check": "tcp", "when_all_fail": "refuse"}


@pytest.mark.parametrize(
    ("vip", "expected"),
    [
        (WEB, ["10.0.0.1", "10.9.0.1", "10.9.0.2"]),
        ({"listen": "tcp://[fd11::1]:80"}, ["fd00::1", "fd00::a"]),
        ({"name": "web", "port": 80}, ["10.0.0.1", "10.9.0.1", "10.9.0.2", "fd00::1"]),
    ],
)
def test_each_address_of_the_family_is_a_backend_and_the_own_name_is_this_host(vip, expected):
    assert addresses(state_of("a", "me", vip=vip)) == expected


def test_with_both_families_in_listen_a_name_needs_only_one():
    both = {"listen": ["tcp://11.0.0.1:80", "tcp://[fd11::1]:80"]}
    assert not state_of("b", "six", vip=both).problems
    assert "has no address" in state_of("b", vip=both).problems[0].reason


def test_the_settings_of_a_name_apply_unless_its_address_is_listed_too():
    state = state_of({"address": "a", "weight": 3, "backup": True}, "10.9.0.2")
    assert state.vips[0].backends == (Backend("10.9.0.1", 80, 3, backup=True, name="a"), Backend("10.9.0.2", 80))


def test_an_unchanged_vip_is_not_built_again():
    names = BackendNames()
    assert state_of("a", names=names).vips[0] is state_of("a", names=names).vips[0]
    assert addresses(state_of("a", names=names, a=ANSWERS["b"])) == ["10.9.0.3"]


@pytest.mark.parametrize(
    ("vip", "others", "is_kept"),
    [
        (STRICT, [], True),
        (STRICT | {"when_all_fail": "keep"}, [], False),
        (STRICT | {"check": None}, [], False),
        (STRICT | {"check": ""}, [], False),
        (STRICT, [{"address": "10.9.0.8", "backup": True}], False),
    ],
)
def test_only_a_vip_that_would_refuse_clients_keeps_a_former_address(vip, others, is_kept):
    state = state_of("b", *others, vip=vip, left={"b": ("10.9.0.7", "fd00::7")})
    former = [backend for backend in state.vips[0].backends if backend.address in {"10.9.0.7", "fd00::7"}]
    assert former == [Backend("10.9.0.7", 80, backup=True, name="b")] * is_kept


def test_a_former_address_needs_a_successor_and_ends_although_its_vip_stays():
    names, left = BackendNames(), {"b": ("10.9.0.7",)}
    assert addresses(state_of("b", "10.9.0.8", vip=STRICT, left=left, b=ANSWERS["six"])) == ["10.9.0.8"]
    assert addresses(state_of("b", vip=STRICT, names=names, left=left)) == ["10.9.0.3", "10.9.0.7"]
    assert addresses(state_of("b", vip=STRICT, names=names, b=ANSWERS["six"])) == ["10.9.0.3"]


def test_only_the_addresses_of_the_previous_answer_are_kept_and_only_briefly():
    moves = NameMoves()
    for now, answer, left in (
        (0, Answer(("saved",), is_pending=True), None),
        (1, Answer(("a", "b")), None),
        (2, Answer(("a",)), None),
        (3, Answer(("c",)), ("a",)),
        (8, Answer(("d",)), ("c",)),
        (13, Answer(("d",), "timeout"), ("c",)),
        (14, Answer(("d",)), None),
    ):
        assert moves.follow({"db": answer}, now).get("db") == left
        assert (moves.again_at <= now + 6) == bool(left)


def status_of(state):
    runners = (RunnerStatus("files", "file:", state, SourceStatus()),)
    return [text for kind, text in node_problems.of_parts(observation(runners=runners)) if kind == "source_problem"]


def test_the_status_names_each_name_that_fails():
    state = state_of("b", "six", "slow", "typo", b=ANSWERS["b"]._replace(failure="timeout"))
    assert addresses(state) == ["10.9.0.3"]
    for text, words in zip(
        status_of(state), ("b cannot be looked up (timeout)", "six has no address", "typo cannot"), strict=True
    ):
        assert words in text
    assert "more host names fail" in status_of(state_of(*(f"typo{at}" for at in range(100))))[-1]


def check_edits(*steps):
    names = BackendNames()
    for backends, expected in steps:
        assert addresses(state_of(*backends, names=names)) == [f"10.9.0.{host}" for host in expected], backends


def test_a_name_without_an_address_costs_only_its_own_backend():
    check_edits(
        (["10.9.0.7", "10.9.0.8", "10.9.0.9"], "789"),
        (["typo", "10.9.0.8", "10.9.0.9"], "89"),
        (["typo", "10.9.0.9"], "9"),
        (["typo", "b"], "3"),
    )


def test_a_vip_that_its_names_would_leave_without_a_backend_stays_as_it_was():
    check_edits((["10.9.0.7"], "7"), (["typo"], "7"), (["tyop", "six", "slow"], "7"), (["b"], "3"), ([], ""))


def test_only_an_edit_that_removes_backends_waits_for_a_first_lookup():
    check_edits(
        (["slow", "10.9.0.7"], "7"),
        (["slow", "10.9.0.7", "10.9.0.8"], "78"),
        (["slow", "10.9.0.8"], "78"),
        (["typo", "10.9.0.8"], "8"),
    )


def test_a_name_with_saved_addresses_delays_no_edit():
    names, saved = BackendNames(), ANSWERS["b"]._replace(is_pending=True)
    state_of("b", "10.9.0.7", names=names, b=saved)
    assert addresses(state_of("b", names=names, b=saved)) == ["10.9.0.3"]


def test_a_restarted_node_keeps_a_vip_until_one_of_its_names_has_an_address():
    node = Node(own=claimed(Backend("10.9.0.4", 80)))
    node.begin()
    for answer, expected in ((ANSWERS["slow"], "10.9.0.4"), (FAILED, "10.9.0.4"), (ANSWERS["b"], "10.9.0.3")):
        state = state_of("b", b=answer)
        file = SourceSnapshot("file", state, is_file=True)
        node.say(file)
        assert node.weights(file) == {expected: 1}
    assert ["->", "10.9.0.3:80", "1", "b"] in [line.split() for line in format_vips(node.look(file), state.host_names)]


def test_without_stored_claims_such_a_vip_stays_in_the_kernel():
    node, file = Node(), SourceSnapshot("file", state_of("typo"), "none", is_file=True)
    node.begin({SERVICE: {BackendKey("10.9.0.4", 80): 2}})
    node.say(file)
    assert node.look(file).unknown == {SERVICE}


def test_a_vip_without_any_address_is_not_claimed_and_takes_nothing_from_another_host():
    node, file = Node(others=claimed(Backend("10.9.0.4", 80))), SourceSnapshot("file", state_of("typo"), is_file=True)
    node.begin({SERVICE: {BackendKey("10.9.0.4", 80): 1}})
    node.say(file)
    assert [str(claim.vip.key) for claim in node.builder.claims.claims_by(node.controller._store.me)] == ["udp://11.0.0.9:53"]


@pytest.mark.trio
async def test_files_are_followed_beside_a_silent_name_and_keep_their_names_after_a_mistake(tmp_path, monkeypatch):
    def write(name, *backends):
        (tmp_path / name).write_text(json.dumps({"vip": [WEB | {"backend": backends}]}))

    Resolver(monkeypatch, {"a": ["10.9.0.1"], "b": ["10.9.0.2"]})
    write("1.json", "a", "silent")
    with trio.fail_after(20):
        async with FileSource(tmp_path).states() as states:
            state = await anext(states)
            assert (addresses(state), state.host_names[1].is_pending) == (["10.9.0.1"], True)
            for name, backend, words in (("2.json", "b", "also defined"), ("1.json", "10.9.0.256", "not an IP address")):
                write(name, backend)
                while words not in str(state.problems):
                    state = await anext(states)
                assert addresses(state) == ["10.9.0.1"]
