"""Operators' marks in the store."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import chain

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.controller.claims.entries import FAULTS_KEPT
from pyminuteman.controller.operators import forgotten, leftovers
from pyminuteman.controller.operators import overrides as overrides
from pyminuteman.controller.operators.overrides import Override, Overrides, read_overrides
from pyminuteman.controller.status.snapshot import rfc3339
from pyminuteman.kv import Assign, GossipStore, SharedKey, open_store
from pyminuteman.membership import open_membership
from pyminuteman.vips.choosing.containers import BoundKey
from pyminuteman.vips.model import BackendKey, ContainerKey, InvalidVIPError, VIPKey, VIPName
from pyminuteman.vips.resolution import BackendTarget
from tests.support.hostile import nearly
from tests.support.memory_transport import MemoryNetwork
from tests.support.virtual_time import on_virtual_clock

NODE = NodeId(b"n" * 16)
BACKEND = BackendKey("10.0.0.1", 8080)
WEB = VIPKey.tcp("11.0.0.1", 80)
LONG = VIPKey.tcp(VIPName("/" + "x" * 200, "y" * 200), 80)
TARGETS: list[BackendTarget] = [(None, BACKEND), (WEB, BACKEND), (LONG, BackendKey("fd00::1", 1))]


@asynccontextmanager
async def opened() -> AsyncIterator[GossipStore]:
    transport = MemoryNetwork().transport(Endpoint("10.0.0.1", 61420))
    async with (
        open_membership(name="a", transport=transport, insecure=True) as membership,
        open_store(membership, alone_seconds=0.01) as store,
    ):
        yield store


@on_virtual_clock
async def test_overrides_round_trip_and_can_be_removed() -> None:
    async with opened() as store:
        await overrides.drain(store, NODE, by="ann", reason="disk", at=5.0)
        for target in TARGETS:
            await overrides.drain(store, target, by="ann", reason="", at=6.0)
            await overrides.set_weight(store, target, 7, by="bob", reason="hot", at=7.0)
        found = read_overrides(store.shared())
        assert found.malformed == 0
        assert found.node_drains == {NODE: Override("ann", 5.0, "disk")}
        assert found.backend_drains == {target: Override("ann", 6.0) for target in TARGETS}
        assert found.weights == {target: (7, Override("bob", 7.0, "hot")) for target in TARGETS}
        await overrides.undrain(store, NODE, by="cid", reason="new disk", at=8.0)
        for target in TARGETS:
            await overrides.undrain(store, target, by="cid", reason="", at=8.0)
            await overrides.clear_weight(store, target, by="cid", reason="", at=9.0)
        found = read_overrides(store.shared())
        assert (found.node_drains, found.backend_drains, found.weights, found.malformed) == ({}, {}, {}, 0)
        undone = [(NODE, Override("cid", 8.0, "new disk"))]
        undone += [(target, Override("cid", at)) for target in TARGETS for at in (8.0, 9.0)]
        assert sorted(found.undone.values(), key=str) == sorted(undone, key=str)
        await overrides.drain(store, NODE, by="ann", reason="", at=9.5)
        assert read_overrides(store.shared()).node_drains == {NODE: Override("ann", 9.5)}


@on_virtual_clock
async def test_undoing_an_absent_or_undone_override_does_nothing() -> None:
    async with opened() as store:
        await overrides.undrain(store, NODE, by="ann", reason="", at=1.0)
        await overrides.clear_weight(store, TARGETS[0], by="ann", reason="", at=1.0)
        assert store.shared() == {}
        await overrides.drain(store, NODE, by="ann", reason="", at=2.0)
        for by in ("bob", "cid"):
            await overrides.undrain(store, NODE, by=by, reason="", at=3.0)
        assert list(read_overrides(store.shared()).undone.values()) == [(NODE, Override("bob", 3.0))]
        key = SharedKey.register("weight/10.0.0.1/8080/*")
        await store.update(key, Assign(b"what nobody can read"))
        await overrides.clear_weight(store, TARGETS[0], by="ann", reason="", at=4.0)
        assert read_overrides(store.shared()).malformed == 0


@on_virtual_clock
async def test_undo_records_are_removed_after_an_hour() -> None:
    targets = [(None, BackendKey("10.0.0.1", number)) for number in range(1, 4)]
    async with opened() as store:
        for at, target in enumerate(targets, 1):
            await overrides.drain(store, target, by="ann", reason="", at=1.0)
            await overrides.undrain(store, target, by="ann", reason="", at=float(at))
        undone = read_overrides(store.shared()).undone
        await overrides.drain(store, targets[0], by="ann", reason="", at=4.0)
        for _ in range(2):
            await overrides.prune(store, undone, 3602.5)
        found = read_overrides(store.shared())
        await overrides.prune(store, found.undone, 3602.5)
        assert read_overrides(store.shared()) == found
        assert list(found.undone.values()) == [(targets[2], Override("ann", 3.0))]
        assert found.backend_drains == {targets[0]: Override("ann", 4.0)}


@on_virtual_clock
async def test_a_successor_inherits_a_drain_unless_an_operator_has_undrained_it() -> None:
    heir = NodeId(b"h" * 16)
    async with opened() as store:
        await overrides.drain(store, NODE, by="ann", reason="", at=1.0)
        for old, new in (NODE, heir), (heir, NODE):  # the first disk is put back
            for _ in range(2):
                await leftovers.remove_drain(store, old, successor=new)
            assert read_overrides(store.shared()).node_drains == {new: Override("ann", 1.0)}
        await overrides.undrain(store, heir, by="bob", reason="", at=3.0, also_unseen=True)
        await leftovers.remove_drain(store, NODE, successor=heir)
        assert read_overrides(store.shared()).node_drains == {}


@on_virtual_clock
async def test_forgetting_a_member_removes_the_notes_that_are_older_than_a_month() -> None:
    old, recent, month = NodeId(b"o" * 16), NodeId(b"r" * 16), 30 * 86_400
    async with opened() as store:
        for node, at in ((old, 1), (recent, 2), (NODE, month + 2)):
            await forgotten.forget(store, node, at=at)
        assert forgotten.nodes_named(store.shared(forgotten.PREFIX)) == {recent, NODE}


@on_virtual_clock
async def test_an_old_note_stays_while_the_claims_of_its_member_would_return() -> None:
    old = NodeId(b"o" * 16)
    async with opened() as store:
        await forgotten.forget(store, old, at=1)
        await forgotten.forget(store, NODE, at=1e9, is_needed=lambda node: node == old)
        assert forgotten.nodes_named(store.shared(forgotten.PREFIX)) == {old, NODE}


def test_overrides_become_adjustments() -> None:
    mark = Override("ann", 1.0)
    found = Overrides({NODE: mark}, {(None, BACKEND): mark}, {(WEB, BACKEND): (3, mark)})
    adjustments = found.adjustments(lambda node: ["10.0.0.9"] if node == NODE else [])
    assert adjustments.drained_agents == {"10.0.0.9"}
    assert adjustments.drained == {(None, BACKEND)}
    assert adjustments.weights == {(WEB, BACKEND): 3}


GOOD = [6, "11.0.0.1", 80]


@pytest.mark.parametrize(
    ("name", "plain"),
    [
        ("drain/node/zz", ["a", 1.0, "", None, None, 1]),
        ("drain/node/" + "00" * 16, 5),
        ("drain/node/" + "00" * 16, ["a", "x", "", None, None, 1]),
        ("drain/node/" + "00" * 16, [1, 1.0, "", None, None, 1]),
        ("drain/backend/10.0.0.1/8080/*", ["a", 1.0, "", None, None, 1]),
        ("drain/backend/10.0.0.1/8080/*", ["a", 1.0, "", None, [GOOD, "10.0.0.1", 8080], 1]),
        ("drain/backend/10.0.0.1/8080/*", ["a", 1.0, "", None, [[6], "10.0.0.1", 8080], 1]),
        ("drain/node/" + "AB" * 16, ["a", 1.0, "", None, None, 1]),
        ("drain/node/" + "00" * 16, ["a", float("nan"), "", None, None, 1]),
        ("drain/node/" + "00" * 16, ["a", float("inf"), "", None, None, 1]),
        ("drain/node/" + "00" * 16, ["a", -1, "", None, None, 1]),
        ("drain/node/" + "00" * 16, ["a", 253_402_300_800, "", None, None, 1]),
        ("drain/node/" + "00" * 16, ["a", 1.0, "x" * 10_000, None, None, 1]),
        ("drain/backend/5/x/*", ["a", 1.0, "", None, [None, 5, "x"], 1]),
        ("drain/backend/10.0.0.1/0/*", ["a", 1.0, "", None, [None, "10.0.0.1", 0], 1]),
        ("drain/backend/FD00::1/80/*", ["a", 1.0, "", None, [None, "FD00::1", 80], 1]),
        ("drain/backend/10.0.0.1/80/tcp://5:80", ["a", 1.0, "", None, [[6, 5, 80], "10.0.0.1", 80], 1]),
        ("drain/backend/10.0.0.1/80/tcp:///a@5:80", ["a", 1.0, "", None, [[6, ["/a", 5], 80], "10.0.0.1", 80], 1]),
        ("weight/10.0.0.1/8080/*", ["a", 1.0, "", None, [None, "10.0.0.1", 8080], 1]),
        ("weight/10.0.0.1/8080/*", ["a", 1.0, "", 70000, [None, "10.0.0.1", 8080], 1]),
        ("weight/10.0.0.1/8080/*", ["a", 1.0, "", True, [None, "10.0.0.1", 8080], 1]),
        ("weight/10.0.0.1/8080/*", ["a", 1.0, "", 7, [None, "10.0.0.1", 8080], 1, 1]),
        ("weight/10.0.0.1/8080/*", ["a", 1.0, "", None, [None, "10.0.0.1", 80], 1, True]),
    ],
)
def test_a_malformed_override_is_ignored(name: str, plain: object) -> None:
    found = read_overrides({SharedKey.register(name): msgpack.packb(plain)})
    assert replace(found, faults=()) == Overrides(malformed=1)
    assert [key for key, _ in found.faults] == [name]


MARK = ["ann", 1.0, "hot", 7, [GOOD, "10.0.0.1", 8080], 1]
NAMED_MARK = ["ann", 1.0, "hot", 7, [[6, ["/a", "b"], 80], "10.0.0.1", 8080], 1]


@pytest.mark.parametrize(
    "name",
    ["drain/node/" + "00" * 16]
    + [f"{kind}/10.0.0.1/8080/{vip}" for kind in ("drain/backend", "weight") for vip in ("*", WEB, "tcp:///a@b:80")],
)
def test_arbitrary_override_fields_never_raise(name: str) -> None:
    samples = [MARK, NAMED_MARK, [*MARK, True], [*NAMED_MARK, True]]
    for plain in chain(samples, *map(nearly, samples)):
        found = read_overrides({SharedKey.register(name): msgpack.packb(plain)})
        undone = [mark for _, mark in found.undone.values()]
        laid = [
            *undone,
            *found.node_drains.values(),
            *found.backend_drains.values(),
            *(mark for _, mark in found.weights.values()),
        ]
        assert len(laid) + found.malformed == 1, plain
        assert all(rfc3339(mark.at) for mark in laid), plain
        assert found.adjustments(lambda _node: ()), plain


def test_the_latest_rfc3339_time_is_accepted() -> None:
    name = "drain/node/" + "00" * 16
    value = msgpack.packb(["ä" * 500, 253_402_300_799.9999, "\U0001f600" * 500, None, None, 1])
    (mark,) = read_overrides({SharedKey.register(name): value}).node_drains.values()
    assert rfc3339(mark.at).startswith("9999-12-31T23:59:59.")


@on_virtual_clock
@pytest.mark.parametrize("weight", [-1, 65536, True, 1.5])
async def test_an_invalid_weight_is_not_written(weight: int) -> None:
    async with opened() as store:
        with pytest.raises(InvalidVIPError, match="is not a weight"):
            await overrides.set_weight(store, (None, BACKEND), weight, by="bob", reason="", at=7.0)
        assert store.shared() == {}


def test_other_shared_values_are_not_overrides() -> None:
    assert read_overrides({SharedKey.flag("drain/node/x"): True, SharedKey.register("else"): b""}) == Overrides()
    assert read_overrides({SharedKey.register("drain/node/x"): 5}) == Overrides(
        malformed=1, faults=(("drain/node/x", "no register"),)
    )
    many = read_overrides({SharedKey.register(f"drain/node/{number}"): 5 for number in range(FAULTS_KEPT + 5)})
    assert (many.malformed, len(many.faults)) == (FAULTS_KEPT + 5, FAULTS_KEPT)


@given(st.binary(max_size=60))
def test_arbitrary_override_bytes_never_raise(value: bytes) -> None:
    read_overrides({SharedKey.register("weight/10.0.0.1/8080/*"): value, SharedKey.register("drain/node/" + "00" * 16): value})


def test_extra_override_fields_are_ignored() -> None:
    name = "weight/10.0.0.1/8080/*"
    plain = ["root", 1.0, "disk", 7, [None, "10.0.0.1", 8080], 1]
    now = read_overrides({SharedKey.register(name): msgpack.packb(plain)})
    assert len(now.weights) == 1
    for more in ([None, "until noon"], [False, 1, 2]):
        later = [*plain[:4], [*plain[4], "tcp"], plain[5], *more]
        assert read_overrides({SharedKey.register(name): msgpack.packb(later)}) == now
    undone = read_overrides({SharedKey.register(name): msgpack.packb([*plain, True, "by mistake"])})
    assert (len(undone.weights), len(undone.undone)) == (0, 1)


@on_virtual_clock
async def test_a_cut_is_read_as_a_drain_that_cuts() -> None:
    async with opened() as store:
        for target in NODE, (WEB, BACKEND):
            await overrides.cut(store, target, by="ann", reason="disk", at=5.0)
        found, cut = read_overrides(store.shared()), Override("ann", 5.0, "disk", cuts=True)
        assert (found.node_drains, found.backend_drains, found.weights) == ({NODE: cut}, {(WEB, BACKEND): cut}, {})


def test_the_drain_of_a_node_means_no_other_drain() -> None:
    assert overrides.drain_meant(NODE, {(None, BACKEND): Override("ann", 5.0)}) == NODE


@on_virtual_clock
async def test_a_second_drain_of_a_container_at_the_same_address_replaces_the_first() -> None:
    target = None, BoundKey(BACKEND.address, BACKEND.port, frozenset({ContainerKey(BACKEND.address, 80, "blue")}))
    async with opened() as store:
        await overrides.drain(store, target, by="ann", reason="disk", at=5.0)
        await overrides.drain(store, target, by="bob", reason="fan", at=6.0)
        assert read_overrides(store.shared()).backend_drains == {target: Override("bob", 6.0, "fan")}
