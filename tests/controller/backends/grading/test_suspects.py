"""The grades of backends on suspected hosts are kept between decisions. That must never change a decision."""

from dataclasses import replace

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.backends.knowledge import HostNews, Knowledge
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, VIPKey, VIPSettings
from pyminuteman.vips.resolution import Adjustments
from tests.support.controller.lone_controller import on
from tests.support.controller.many_hosts import Cluster, address_of

KEYS = [VIPKey.tcp("11.0.0.1", 80), VIPKey.udp("11.0.0.1", 80)]
SETTINGS = [VIPSettings(), VIPSettings(scheduler="sh"), VIPSettings(scheduler="sh", when_all_fail="refuse")]
HOSTS = [address_of(host) for host in range(3)]


def with_random_news(rng, known: Knowledge, vips) -> Knowledge:
    pairs = [(vip.key, backend.key) for vip in vips for backend in vip.backends]
    some = [pair for pair in pairs if rng.random() < 0.3]
    gossip = rng.choice([Gossip.ALIVE, Gossip.SUSPECTED, Gossip.SUSPECTED, Gossip.LEFT])
    news = [
        {"hosts": {**known.hosts, rng.choice(HOSTS): HostNews(gossip, 61420)}},
        {"operator": Adjustments(drained=frozenset(some))},
        {"reports": dict.fromkeys(some)},
        {"unadmitted": dict.fromkeys(some, Trouble.UNCHECKED)},
        *[{}] * 4,
    ]
    return replace(known, **{"reports": {}, "unadmitted": {}} | rng.choice(news))


@pytest.mark.parametrize("seed", range(30))
def test_grading_all_backends_again_gives_the_same_decision(seed):
    rng, known = seeded("suspects", seed), Knowledge()
    clusters = Cluster(0, None), Cluster(0, None)
    usual, thorough = (cluster.node.controller.states for cluster in clusters)
    for _ in range(150):
        if rng.random() < 0.15:
            vip = VIP(rng.choice(KEYS), [on(host) for host in rng.sample(HOSTS, rng.randrange(4))], rng.choice(SETTINGS))
            for states in (usual, thorough):
                states.table.put(vip.key, [Claim(vip, "file")] if vip.backends else [])
        known = with_random_news(rng, known, usual.table.vips.values())
        silent = [HOSTS.index(host) for host, news in known.hosts.items() if news.gossip is Gossip.SUSPECTED]
        for cluster in clusters:
            cluster.probe(0.25, silent)
        thorough._grader._suspects._inputs = None
        now = clusters[0].node.network.now
        for states in (usual, thorough):
            states.adopt(at_once(states.deciding(known, states.decision, now)), now)
        assert usual.decision.adjustments == thorough.decision.adjustments
