"""The work for a table of an unusual shape grows only with its size."""

from dataclasses import replace

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.checks.long_failures import LongFailures
from pyminuteman.controller.backends.decision import CheckDecision, Decision
from pyminuteman.controller.backends.evidence import shared_results
from pyminuteman.controller.backends.evidence.shared_results import COPY, LONG_FAILURE, Nodes, VIPVerdict, key_of_result
from pyminuteman.controller.backends.knowledge import Knowledge
from pyminuteman.controller.claims.entries import encode
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.health.monitor import Health
from pyminuteman.health.results import Result
from pyminuteman.ipvs import IPVSTable, Scope, ServiceKey
from pyminuteman.sources.base import SourceState
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.choosing.standing import Standing, Trouble
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPName, VIPSettings
from tests.support.controller.call_counts import calls_of
from tests.support.controller.lone_controller import HERE, WEB, Node

SHARED, SPARE = Backend("10.0.0.8", 80), Backend("10.0.0.9", 80)
REFUSED = Health(healthy=False, confirmed=True, since=0, reason="refused", failure=Result.REFUSED, has_passed=True)


def grows_linearly(prepare):
    """``prepare`` takes a size, and returns the work to count."""
    small, large = (calls_of(prepare(size)) for size in (40, 160))
    assert large < 4.4 * small


def sharing(size, **settings):
    return [VIP(VIPKey.tcp(f"11.0.1.{1 + at}", 80), [SHARED, SPARE], VIPSettings(**settings)) for at in range(size)]


def node_with(vips, entries=None):
    claims = [Claim(vip, "file", check_kind=vip.settings.check and "tcp") for vip in vips]
    node = Node(encode(claims) | (entries or {}))
    node.begin()
    node.look()
    return node


@pytest.mark.parametrize("evidence", ["this node's check", "a default check", "own checks", "copies"])
def test_a_decision_while_a_backend_of_many_vips_fails(evidence):
    def prepare(size):
        vips = sharing(size, check=HealthCheck("tcp") if evidence == "own checks" else None)
        keys = {
            "a default check": [f"{shared_results.BAD}{SHARED.key}"],
            "own checks": [key_of_result((vip.key, SHARED.key)) for vip in vips],
            "copies": [key_of_result((vip.key, SHARED.key), COPY) for vip in vips],
        }
        node = node_with(vips, dict.fromkeys(keys.get(evidence, ()), b"refused"))
        results = {SHARED.key: REFUSED} if evidence == "this node's check" else {}
        at_once(node.controller.look([], results, 1.0))
        is_copy = evidence == "copies"  # it is looked at, but does not count while its VIP has a live claimant
        assert is_copy or node.controller.steering.decision.trouble((vips[-1].key, SHARED.key))
        return lambda: at_once(node.controller.look([], results, 2.0))

    grows_linearly(prepare)


def test_the_long_failures_of_a_backend_of_many_vips_after_a_restart():
    def prepare(size):
        vips = sharing(size, check=HealthCheck("tcp"))
        pairs = [(vip.key, SHARED.key) for vip in vips]
        failures = LongFailures(
            node_with(vips).builder.table,
            None,
            published=lambda _key: {},
            own_check=lambda _pair: None,
            has_default_check=lambda _backend: False,
        )
        failures.resume({key_of_result(pair, LONG_FAILURE): b"mark" for pair in pairs}, 0.0)
        verdicts = dict.fromkeys(pairs, VIPVerdict(Verdict.BAD))
        decision = Decision(
            known=Knowledge(of_vips=verdicts),
            checks=CheckDecision(of_vips=verdicts),
            standings=dict.fromkeys(pairs, Standing(Trouble.UNHEALTHY, is_unhealthy=True)),
        )

        def decide():
            assert len(at_once(failures.deciding(decision, Nodes(), lambda _pair: None, 1.0))) == size

        return decide

    grows_linearly(prepare)


@pytest.mark.parametrize("shape", ["one VIP", "one backend"])
def test_the_reports_on_many_drains(shape):
    def prepare(size):
        vips = sharing(size)
        if shape == "one VIP":
            vips = [VIP(WEB, [replace(SHARED, port=1 + at) for at in range(size)])]
        node = node_with(vips)
        drains = {(vip.key, backend.key) for vip in vips for backend in vip.backends}
        with IPVSTable(scope=Scope.everything(), backend=FakeKernel()) as table:
            table.converge(node.builder.state.services)
            tables = [table.statistics()]

        def report():
            assert node.controller.with_connections(drains, tables) == drains

        return report

    grows_linearly(prepare)


def test_replacing_the_backends_of_a_name_with_many_ports():
    def source(size, backend):
        vips = [VIP(VIPKey.tcp(VIPName("app", "web"), 1 + at), [backend]) for at in range(size)]
        return SourceSnapshot("file", SourceState(tuple(vips)))

    def prepare(size):
        node = node_with([])
        node.say(source(size, SHARED))
        node.look()
        replaced = source(size, SPARE)

        def change():
            for _ in range(2):  # the second round finds its own claims in the store
                node.say(replaced)
            assert node.weights() == {SPARE.address: 1}

        return change

    grows_linearly(prepare)


def test_many_vips_with_ports_on_the_host():
    def prepare(size):
        vips = sharing(size)
        node = node_with(vips)
        ports = {ServiceKey.tcp(HERE, 1000 + at): vip.key for at, vip in enumerate(vips)}
        node.controller.host_ports = lambda: ports
        return node.look

    grows_linearly(prepare)
