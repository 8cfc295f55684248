"""Which weights a scheduler ignores."""

import pytest

from pyminuteman import VIP, Backend, VIPSettings
from pyminuteman.cli.drain.weights import rehearse_weight
from pyminuteman.cli.exit_codes import Stopped
from pyminuteman.ipvs.schedulers import scheduler_meant
from pyminuteman.vips.weights import Weighed, judge_order, weights_warning


@pytest.mark.parametrize(
    ("settings", "other", "remedy"),
    [
        (VIPSettings("rr"), {"weight": 19}, "wrr"),
        (VIPSettings("lc", slow_start_seconds=5), {"weight": 19}, "wlc"),
        (VIPSettings("dh"), {"weight": 19}, "mh"),
        (VIPSettings("sh"), {"weight": 19}, ""),
        (VIPSettings("rr"), {"weight": 0}, ""),
        (VIPSettings("rr"), {"weight": 2}, ""),
        (VIPSettings("rr"), {"weight": 19, "backup": True}, ""),
    ],
)
def test_only_weights_that_differ_in_vain_get_a_warning(settings, other, remedy):
    text = weights_warning(VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.5", 80, 2), Backend("10.0.0.6", 80, **other)], settings))
    assert (text.split('"')[1] if text else "") == remedy


@pytest.mark.parametrize(
    ("weight", "places", "expected"),
    [
        (19, [("rr", 1, None), ("lc", 1, 5)], "refused"),
        (19, [("rr", 1, None), ("wlc", 1, None)], "warned"),
        (19, [("rr", 0, None)], "warned"),
        (19, [("rr", 1, 0)], "warned"),
        (1, [("rr", 0, None)], "done"),
        (3, [("rr", 3, 19)], "done"),
        (0, [("rr", 1, None)], "done"),
        (19, [("rr", 1, 19)], "warned"),
        (19, [], "done"),
    ],
)
def test_an_order_is_refused_only_if_it_has_no_effect(weight, places, expected):
    answer = judge_order(weight, [Weighed("web", scheduler, *weights) for scheduler, *weights in places])
    assert ("refused" if answer.is_refused else "warned" if answer.text else "done") == expected


def test_a_dry_run_gives_the_same_answers():
    vip = {"vip": "web", "scheduler": "wrr", "settings": {"scheduler": "rr", "slow_start": 5}}
    with pytest.raises(Stopped, match="the scheduler rr of web"):
        rehearse_weight(19, [(vip, {"weight": 1, "weight_set": None})])
    assert len(rehearse_weight(19, [(vip, {"weight": 1, "weight_set": {"weight": 0}})])) == 1


def test_the_round_robin_of_haproxy_has_weights():
    assert scheduler_meant("roundrobin") == "wrr"
