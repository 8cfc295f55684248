"""The carriers of nudges, without the rule that queues them. tests/kernel/test_second_chance.py has them at work."""

import socket

import pytest

from pyminuteman.host.second_chance import carriers
from pyminuteman.host.second_chance.carriers import Carriers
from pyminuteman.host.second_chance.nudge import Nudge
from pyminuteman.host.second_chance.packets import Attempt

VIP = ("11.0.0.1", 80)
REACHABLE = Nudge(VIP, ("127.0.0.1", 40000))


@pytest.mark.kernel
def test_a_carrier_that_cannot_be_sent_is_counted_and_explained_until_one_can() -> None:
    sender = Carriers(61420)
    sender.send([Nudge(VIP, ("192.0.2.1", 40000))])  # this namespace has no route
    assert (sender.lost, sender.error) == (1, "192.0.2.1: Network is unreachable")
    sender.send([REACHABLE])
    assert (sender.lost, sender.error) == (1, "")


@pytest.mark.kernel
def test_carriers_that_no_rule_queues_are_forgotten_and_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(carriers, "UNDER_WAY_MAX", 1)
    with socket.create_server(("127.0.0.1", 61420)):
        sender = Carriers(61420)
        sender.send([Nudge(VIP, (f"127.0.0.{number}", 40000)) for number in (1, 2, 3)])
    assert (sender.sent, sender.lost, sender.error) == (0, 2, "")


def test_nudges_for_a_namespace_that_has_gone_are_counted_and_other_packets_stay_as_they_are() -> None:
    sender = Carriers(61420, "/nonexistent")
    sender.send([REACHABLE])
    assert (sender.lost, bool(sender.error)) == (1, True)
    assert sender.replacement(Attempt(("127.0.0.1", 1), ("127.0.0.1", 61420))) is None
