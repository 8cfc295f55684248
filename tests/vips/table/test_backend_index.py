"""The index of backends, whose entries share their dicts, against a plain search."""

from random import Random

import pytest

from pyminuteman.vips.model import Backend, BackendKey, VIPKey
from pyminuteman.vips.table.backend_index import VIPsByBackend

VIPS = [VIPKey.tcp("198.18.0.1", port) for port in range(1, 5)]
BACKENDS = [Backend(f"10.0.0.{number}", 80, name="web.test" if number % 2 else "") for number in range(1, 7)]


@pytest.mark.parametrize("seed", range(5))
def test_it_finds_what_a_search_finds(seed):
    dice, index = Random(seed), VIPsByBackend()  # noqa: S311 - dice that a seed replays
    listed = {vip: [] for vip in VIPS}
    for _ in range(300):
        vip, backends = dice.choice(VIPS), dice.sample(BACKENDS, dice.randrange(4))
        index.replace(vip, listed[vip], backends)
        listed[vip] = backends
        in_use = {backend for some in listed.values() for backend in some}
        expected = {backend.key: {vip for vip in VIPS if backend in listed[vip]} for backend in in_use}
        assert {key: set(users) for key, users in index.users.items()} == expected
        assert index.keys_of(BackendKey("web.test", 80)) == {backend.key for backend in in_use if backend.name}
