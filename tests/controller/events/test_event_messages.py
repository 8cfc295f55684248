"""What is told of what the membership notices."""

from dataclasses import replace

import pytest

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.controller.event_kinds import KINDS
from pyminuteman.controller.events.messages import EventMessage, is_about_member, member_event
from pyminuteman.membership import (
    Conflict,
    LocalStall,
    MemberDown,
    MemberLeft,
    MemberSuspect,
    MemberUp,
    MemberUpdated,
    Notification,
    PartitionSuspected,
    Record,
    ViewChanged,
)

ONE = Record(id=NodeId(b"1" * 16), epoch=1, version=1, name="web1", endpoint=Endpoint("10.0.0.1", 1))
TWO = Record(id=NodeId(b"2" * 16), epoch=1, version=1, name="web1", endpoint=Endpoint("10.0.0.2", 1))


@pytest.mark.parametrize(
    ("notification", "kind"),
    [
        (MemberUp(ONE), "member_up"),
        (MemberSuspect(ONE), "member_suspect"),
        (MemberDown(ONE), "member_down"),
        (MemberLeft(ONE), "member_left"),
        (MemberUpdated(ONE, TWO), "member_updated"),
    ],
)
def test_member_events_have_name_and_id(notification: Notification, kind: str) -> None:
    told = member_event(notification)
    assert told is not None
    assert (told[0], told[2]) == (kind, {"node": str(ONE.id), "name": "web1"})
    assert told[1].startswith("web1 ")
    assert is_about_member(notification)


@pytest.mark.parametrize(
    ("notification", "told"),
    [
        (
            Conflict(ONE, TWO, "two of this name"),
            ("conflict", "web1: two of this name", {"node": str(ONE.id), "other": str(TWO.id)}),
        ),
        (
            PartitionSuspected(unreachable=3, reachable=5),
            (
                "partition",
                "3 members became unreachable together: is the network split?",
                {"unreachable": 3, "reachable": 5},
            ),
        ),
        (LocalStall(2.5), ("stall", "this process did not run for 2.5 s", {"seconds": 2.5})),
        (LocalStall(0.9), None),
        (ViewChanged(()), None),
    ],
)
def test_events_of_other_membership_notifications(notification: Notification, told: EventMessage | None) -> None:
    assert member_event(notification) == told
    assert told is None or told[0] in KINDS
    assert not is_about_member(notification)


@pytest.mark.parametrize(
    ("after", "text"),
    [
        (replace(ONE, name="web2"), "web2 has changed its name"),
        (replace(ONE, name="web2", addresses=("10.0.0.9",)), "web2 has changed its name and addresses"),
        (replace(ONE, version=2), "web1 has changed"),
        (replace(ONE, epoch=2, endpoint=Endpoint("10.0.0.1", 1)), "web1 has restarted its daemon"),
        (replace(ONE, epoch=2, endpoint=TWO.endpoint), "web1 has moved from 10.0.0.1:1 to 10.0.0.2:1"),
    ],
)
def test_the_event_of_an_updated_member_says_what_has_changed(after: Record, text: str) -> None:
    assert member_event(MemberUpdated(record=after, previous=ONE)) == (
        "member_updated",
        text,
        {"node": str(ONE.id), "name": after.name},
    )
