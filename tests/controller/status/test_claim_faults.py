"""What does not count, gathered from those who noticed."""

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import FAULTS_KEPT, ClaimTable
from pyminuteman.controller.operators.overrides import read_overrides
from pyminuteman.controller.status.faults import gather
from pyminuteman.controller.status.snapshot import EntryFault
from pyminuteman.kv.operations import SharedKey

ONE = NodeId(b"1" * 16)


def test_faults_of_each_kind_are_counted_and_sampled() -> None:
    claims = ClaimTable()
    claims.update(ONE, "vip/1", b"")
    claims.update(ONE, "vip/2", b"")
    claims.update(ONE, "vip/2", None)
    overrides = read_overrides({SharedKey.register("drain/node/x"): 5})
    words = [(ONE, "unhealthy/x", "it names no backend")] * (FAULTS_KEPT + 1)
    found = gather(claims, overrides, words, {"tcp://11.0.0.1:80": "no room"})
    assert found.counts == {"claim": 1, "mark": 1, "health": FAULTS_KEPT + 1}
    assert (found.claims_total, found.unpublished) == (2, {"tcp://11.0.0.1:80": "no room"})
    kinds = [fault.kind for fault in found.shown]
    assert (kinds[:2], kinds.count("health")) == (["claim", "mark"], FAULTS_KEPT)
    assert found.shown[1:3] == (
        EntryFault("mark", "", "drain/node/x", "no register"),
        EntryFault("health", str(ONE), "unhealthy/x", "it names no backend"),
    )
    assert (found.shown[0].node, found.shown[0].key) == (str(ONE), "vip/1")
