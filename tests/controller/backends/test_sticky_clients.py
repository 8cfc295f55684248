"""With persistence, hashing or ``fo``, clients move on proof or after three seconds of unbroken silence."""

from dataclasses import replace

import pytest

from pyminuteman.controller.backends.evidence.comparison import Lag
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.ipvs import Persistence
from pyminuteman.vips.model import VIP, VIPKey
from tests.support.controller.probing_host import REFUSED, SILENT, WEB, Host, backend, key, web
from tests.support.forwarding import also_routed_in_ci

UDP = VIPKey.udp("11.0.0.1", 80)
BOTH, MOVED = {1: 1, 2: 1}, {1: 0, 2: 1}


@pytest.fixture(params=["persistence", "sh", "mh", "fo", "ovf"])
def settings(request) -> dict:
    return {"persistence": Persistence()} if request.param == "persistence" else {"scheduler": request.param}


def stays(host: Host, weights: dict[int, int], seconds: float, at: VIPKey = WEB) -> None:
    for _ in range(round(seconds / 0.05)):
        host.run(0.05)
        assert host.weights(at) == weights


@also_routed_in_ci
def test_pauses_move_nobody_however_many_there_are(settings: dict, forward: str) -> None:
    host = Host(web(2, **settings), forward=forward)
    for _ in range(5):
        host.fails(SILENT, 1)
        stays(host, BOTH, 2.5)
        host.answers.clear()
        stays(host, BOTH, 2)
    assert host.states.ejections_total == 0


@also_routed_in_ci
def test_three_seconds_of_silence_move_them_while_a_plain_vip_does_not_wait(settings: dict, forward: str) -> None:
    plain = VIPKey.tcp("11.0.0.2", 80)
    host = Host(web(2, **settings), web(2, plain), forward=forward)
    host.fails(SILENT, 1)
    stays(host, BOTH, 2.9)
    assert host.weights(plain) == MOVED
    host.run(0.4)
    stays(host, MOVED, 20)
    assert host.states.ejections[WEB, key(1)] == 1


@also_routed_in_ci
def test_a_refusal_moves_them_at_once_and_a_silence_after_it_does_not_bring_them_back(settings: dict, forward: str) -> None:
    host = Host(web(2, **settings), forward=forward)
    host.fails(REFUSED, 1)
    stays(host, MOVED, 1)
    host.answers[key(1)] = SILENT
    stays(host, MOVED, 10)


@also_routed_in_ci
@pytest.mark.parametrize("at", [WEB, UDP], ids=str)
def test_a_suspected_host_keeps_its_clients_for_three_seconds(settings: dict, at: VIPKey, forward: str) -> None:
    host = Host(web(2, at, **settings), forward=forward)
    host.answers["10.0.0.1"] = SILENT
    host.hears(Gossip.SUSPECTED, 1)
    stays(host, BOTH, 2.9, at)
    host.run(0.4)
    assert host.out(at) == {1: "suspect"}


@also_routed_in_ci
@pytest.mark.parametrize("are_members", [False, True])
def test_nobody_moves_to_a_backend_that_is_silent_too(settings: dict, are_members: bool, forward: str) -> None:
    host = Host(web(2, **settings), forward=forward)
    host.answers = {"10.0.0.1": SILENT, "10.0.0.2": SILENT}
    for number in (1, 2):
        host.reports(SILENT, number)
        if are_members:
            host.hears(Gossip.UNHEARD, number)
        stays(host, BOTH, 1)
    stays(host, BOTH, 7)


@pytest.mark.parametrize(
    ("at", "weights", "lagging", "out"),
    [(WEB, (19, 1), (1,), []), (WEB, (19, 1), (2,), [2]), (WEB, (3, 3, 1, 1), (1, 2, 3), [1, 3]), (UDP, (19, 1), (1,), [1])],
)
def test_samples_never_pass_over_more_than_half_of_the_weight(at, weights, lagging, out) -> None:
    host = Host(VIP(at, tuple(replace(backend(number), weight=weight) for number, weight in enumerate(weights, 1))))
    host.finds(lagging={(at, key(number)): Lag.PASSED_OVER for number in lagging})
    host.decide()
    assert list(host.out(at)) == out
