"""Backends whose hosts nobody hears: who is asked, and what follows."""

from __future__ import annotations

from math import inf

import pytest

from pyminuteman.controller.backends.probes import REMOVE_AFTER_SECONDS, Probes, policy
from pyminuteman.health.checks import TCPCheck
from pyminuteman.health.monitor import Health
from pyminuteman.ipvs import ForwardingMethod, Protocol, ServiceKey
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPName, VIPSettings
from pyminuteman.vips.resolution import Reach

HOST = "10.0.0.2"
WEB = Backend(HOST, 8080, agent=HOST)
KEY = VIPKey.tcp("11.0.0.1", 80)
VIP_OF_WEB = VIP(KEY, (WEB,))
SERVICE = ServiceKey.tcp("11.0.0.1", 80)


class Setting:
    """One host with one backend."""

    def __init__(self, *vips: VIP) -> None:
        self.vips = vips or (VIP_OF_WEB,)
        self.probes = Probes(policy())
        self.answers: dict[BackendKey, Health] = {}

    def placed(self, _host: str) -> list[tuple[VIP, Backend]]:
        return [(vip, backend) for vip in self.vips for backend in vip.backends]

    def heard(self, reach: Reach) -> None:
        assert self.probes.look({}, {HOST: reach}, self.placed, self.answers.get, 0.0) == {}
        assert self.probes.targets == {}

    def unheard(self, now: float = 1.0, port: int | None = 61420) -> Reach:
        found = self.probes.look({HOST: port}, {}, self.placed, self.answers.get, now)
        return found.get(WEB.key, Reach.UP)

    def answer(self, healthy: bool, since: float, *, confirmed: bool = True) -> None:
        self.answers[WEB.key] = Health(healthy, confirmed, since)


@pytest.mark.parametrize("before", Reach)
def test_a_backend_keeps_its_state_until_a_probe_result(before: Reach) -> None:
    setting = Setting()
    setting.heard(before)
    assert setting.unheard() is setting.unheard() is before
    setting.answer(True, 1.0, confirmed=False)
    assert setting.unheard() is before
    setting.answer(True, 1.0)
    assert setting.unheard() is Reach.UP


def test_a_silent_backend_gets_weight_0_and_is_later_removed() -> None:
    setting = Setting()
    setting.heard(Reach.UP)
    setting.answer(False, 2.0)
    assert setting.unheard(2.0) is Reach.SUSPECT
    assert setting.probes.again_at == 2.0 + REMOVE_AFTER_SECONDS
    assert setting.unheard(2.0 + REMOVE_AFTER_SECONDS) is Reach.DOWN
    assert setting.probes.again_at == inf
    setting.answer(True, 9.0)
    assert setting.unheard(9.0) is Reach.UP
    setting.heard(Reach.DOWN)
    setting.answer(False, 10.0)
    assert setting.unheard(10.0) is Reach.DOWN, "what is away does not come back to drain"


@pytest.mark.parametrize(
    ("kernel", "reach"),
    [
        ({}, Reach.UP),
        ({SERVICE: {}}, Reach.DOWN),
        ({SERVICE: {WEB.key: 0}}, Reach.SUSPECT),
        ({SERVICE: {WEB.key: 3}}, Reach.UP),
    ],
)
def test_a_starting_node_inherits_backend_states_from_the_kernel(
    kernel: dict[ServiceKey, dict[BackendKey, int]], reach: Reach
) -> None:
    setting = Setting()
    setting.probes.begin(kernel, setting.placed(HOST))
    assert setting.unheard() is setting.unheard() is reach
    assert setting.probes.has_inherited
    assert setting.probes.is_inherited(WEB.key)
    assert setting.probes.was_out(WEB.key) == (reach is not Reach.UP)
    setting.answer(True, 1.0)
    assert setting.unheard() is Reach.UP
    assert not setting.probes.has_inherited


def test_named_vips_inherit_nothing_and_the_worse_of_two_states_wins() -> None:
    named = VIP(VIPKey.tcp(VIPName("/web", "file"), 80), (WEB,))
    for vips in ((named, VIP_OF_WEB), (VIP_OF_WEB, named)):
        setting = Setting(*vips)
        setting.probes.begin({SERVICE: {}}, setting.placed(HOST))
        assert setting.unheard() is Reach.DOWN


@pytest.mark.parametrize(
    "vip",
    [
        VIP(VIPKey(Protocol.UDP, "11.0.0.1", 53), (WEB,)),
        VIP(KEY, (WEB,), VIPSettings(forward=ForwardingMethod.ROUTE)),
        VIP(KEY, (WEB,), VIPSettings(forward=ForwardingMethod.TUNNEL)),
    ],
)
def test_the_host_is_probed_when_the_backend_cannot_be(vip: VIP) -> None:
    setting = Setting(vip)
    setting.unheard()
    assert {target.check for target in setting.probes.targets.values()} == {TCPCheck(HOST, 61420, refusal_passes=True)}
    setting.unheard(port=None)
    assert setting.probes.targets == {}
    both = Setting(vip, VIP(VIPKey.tcp("11.0.0.2", 80), (WEB,)))
    for vips in (both.vips, both.vips[::-1]):
        both.vips = vips
        both.unheard()
        assert both.probes.targets[WEB.key].check == TCPCheck(HOST, 8080)


def test_between_sites_an_answer_may_take_longer() -> None:
    assert policy().timeout_seconds == policy(0.04).timeout_seconds == 0.2
    assert policy(0.3).timeout_seconds == pytest.approx(0.9)
