"""What is told of operators' marks, and what is old."""

from pyminuteman.addresses import NodeId
from pyminuteman.controller.events.messages import override_events
from pyminuteman.controller.operators.overrides import Override, Overrides
from pyminuteman.vips.model import BackendKey, VIPKey

NODE = NodeId(b"n" * 16)
BACKEND = BackendKey("10.0.0.1", 8080)
WEB = VIPKey.tcp("11.0.0.1", 80)
ANN = Override("ann", 5.0, "disk")
BOB = Override("bob", 6.0)
LAID = Overrides({NODE: ANN}, {(WEB, BACKEND): BOB}, {(None, BACKEND): (7, ANN)})
UNDONE = Overrides(
    undone={
        f"drain/node/{NODE}": (NODE, BOB),
        "drain/backend/10.0.0.1/8080/tcp://11.0.0.1:80": ((WEB, BACKEND), ANN),
        "weight/10.0.0.1/8080/*": ((None, BACKEND), BOB),
    }
)


def told(before: Overrides, after: Overrides, since: float = 0.0) -> list[tuple[str, str]]:
    return [(kind, text) for kind, text, _ in override_events(before, after, since=since)]


def test_override_events_have_author_and_reason() -> None:
    assert list(override_events(Overrides(), LAID, since=5.0)) == [
        (
            "drained",
            f"node {NODE.short} is drained by ann: disk",
            {"target": f"node {NODE.short}", "by": "ann", "reason": "disk"},
        ),
        (
            "drained",
            "10.0.0.1:8080 of tcp://11.0.0.1:80 is drained by bob",
            {"target": "10.0.0.1:8080 of tcp://11.0.0.1:80", "by": "bob", "reason": ""},
        ),
        (
            "weight",
            "10.0.0.1:8080 is given weight 7 by ann: disk",
            {"target": "10.0.0.1:8080", "weight": 7, "by": "ann", "reason": "disk"},
        ),
    ]


def test_undo_events_have_author_and_reason() -> None:
    expected = [
        ("undrained", f"node {NODE.short} is put back by bob"),
        ("undrained", "10.0.0.1:8080 of tcp://11.0.0.1:80 is put back by ann: disk"),
        ("weight", "10.0.0.1:8080 has its source's weight again by bob"),
    ]
    assert told(LAID, UNDONE) == expected
    assert told(Overrides(), UNDONE) == expected  # as much is heard of one that came and went in between
    assert [data.get("weight", "none") for *_, data in override_events(LAID, UNDONE, since=0.0)] == ["none", "none", None]


def test_an_override_emits_one_event_each_time_it_is_set() -> None:
    assert told(LAID, LAID) == told(UNDONE, UNDONE) == []
    assert told(UNDONE, Overrides()) == []  # what is left of it is forgotten
    later = Overrides({NODE: Override("ann", 9.0, "disk")}, LAID.backend_drains, LAID.weights)
    assert told(LAID, later) == [("drained", f"node {NODE.short} is drained by ann: disk")]
    heavier = Overrides(LAID.node_drains, LAID.backend_drains, {(None, BACKEND): (8, ANN)})
    assert told(LAID, heavier) == [("weight", "10.0.0.1:8080 is given weight 8 by ann: disk")]


def test_overrides_older_than_the_process_emit_no_event() -> None:
    assert told(Overrides(), LAID, since=5.5) == [("drained", "10.0.0.1:8080 of tcp://11.0.0.1:80 is drained by bob")]
    assert told(Overrides(), LAID, since=7.0) == told(Overrides(), UNDONE, since=7.0) == []


def test_a_vanished_override_has_no_author_in_its_event() -> None:
    assert told(LAID, Overrides(), since=7.0) == [
        ("undrained", f"node {NODE.short} is put back"),
        ("undrained", "10.0.0.1:8080 of tcp://11.0.0.1:80 is put back"),
        ("weight", "10.0.0.1:8080 has its source's weight again"),
    ]


def test_a_node_that_is_known_is_called_by_its_name() -> None:
    ((_, text, data),) = override_events(Overrides(), Overrides({NODE: ANN}), since=0.0, names={NODE: "web1"}.__getitem__)
    assert text == "web1 is drained by ann: disk"
    assert data == {"target": f"node {NODE.short}", "by": "ann", "reason": "disk", "node": str(NODE), "name": "web1"}


def test_the_event_of_a_cut_says_that_connections_are_cut() -> None:
    cut = Overrides(backend_drains={(None, BACKEND): Override("ann", 5.0, "disk", cuts=True)})
    ((kind, text, data),) = override_events(Overrides(), cut, since=0.0)
    assert (kind, text) == ("drained", "10.0.0.1:8080 is drained, and its connections are cut, by ann: disk")
    assert data["cut"] is True
