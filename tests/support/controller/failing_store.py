"""A cluster whose store's server can fail."""

from collections import Counter
from math import inf

import trio

from pyminuteman import HealthCheck
from pyminuteman.health.checks import CheckFailed, HTTPCheck
from pyminuteman.kv import StoreUnavailable
from pyminuteman.kv.gossip.trio_driver import GossipStore
from tests.controller.virtual_cluster import HOST

CHECK = HealthCheck("http", port=8008, path="/ready")


class World:
    """Gives the stores a server that can fail, and answers the checks."""

    def __init__(self, monkeypatch):
        self.problem, self.failing, self.firewalled, self.checks = "", set(), set(), Counter()
        change_own = GossipStore.change_own

        async def wait_failed(_store):
            while not self.problem:  # noqa: ASYNC110 - on a virtual clock
                await trio.sleep(0.5)

        async def write(store, changes):
            if self.problem:
                raise StoreUnavailable(self.problem)
            await change_own(store, changes)

        async def answer(check):
            host = int(check.address.rpartition(".")[2])
            self.checks[HOST.get(), host] += 1
            await trio.sleep(inf if host in self.firewalled - {HOST.get()} else 0)
            if host in self.failing:
                raise CheckFailed("answered 503")

        monkeypatch.setattr(GossipStore, "wait_failed", wait_failed)
        monkeypatch.setattr(GossipStore, "change_own", write)
        monkeypatch.setattr(GossipStore, "problem", property(lambda _store: self.problem))
        monkeypatch.setattr(HTTPCheck, "run", answer)
