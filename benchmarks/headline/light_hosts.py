"""A starter for ``DaemonCluster`` whose hosts run the real membership and store, but program no kernel.

They find and report deaths as daemons do, and leave the cores to the one daemon that is measured. Nothing in them is scripted.
"""

import sys
from collections.abc import Sequence
from dataclasses import replace

import trio

import pyminuteman.cli
from pyminuteman.config.load import load_config
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.claims.entries import WRITTEN, encode
from pyminuteman.kv import open_store
from pyminuteman.node.parts.composition import membership_of, reader_of
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP
from tests.support.cluster import warm_starter


def claim(vip: VIP, source: str, address: str) -> Claim:
    """What a daemon publishes for a VIP whose backends are on its own host."""
    backends = tuple(replace(backend, agent=address) for backend in vip.backends)
    return Claim(replace(vip, backends=backends), source, vouched=frozenset({address}))


async def publish(config: Configuration) -> None:
    """Be a member, and keep the VIPs of the host's file in the store."""
    (source,) = config.sources
    async with membership_of(config) as membership, open_store(membership) as store:
        await trio.Path(config.api.socket).touch()  # `DaemonCluster` takes this to mean that the host has started
        address = membership.me.endpoint.address
        async with reader_of(source, config.node, membership).states() as states:
            async for state in states:
                entries = encode([claim(vip, source.name, address) for vip in state.vips])
                entries[WRITTEN] = source.name.encode()
                withdrawn = dict.fromkeys(store.own())
                await store.change_own(withdrawn | entries)


def run_host(words: Sequence[str]) -> None:
    """Take the arguments of ``minuteman run --config FILE --set KEY=VALUE ...``."""
    _run, _flag, path, *settings = words
    overrides = dict(setting.split("=", 1) for setting in settings[1::2])
    trio.run(publish, load_config(path, overrides=overrides))


if __name__ == "__main__":
    pyminuteman.cli.main = run_host  # the starter calls it in each child
    sys.exit(warm_starter.main())
