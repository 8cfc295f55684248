"""Resolving skips the backends that the adjustments do not name. That must change no result."""

from dataclasses import fields
from random import Random

import pytest

from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.model import VIP, Backend
from pyminuteman.vips.resolution import Adjustments, Conditions, Reach, Reason, resolve

HOSTS = ["10.0.1.1", "10.0.1.2"]
BACKENDS = [Backend(f"10.0.0.{at}", 80, agent=[*HOSTS, ""][at % 3], name=f"web{at}.test" * (at % 2)) for at in range(1, 7)]
WEB = VIP.tcp("198.18.0.1", 80, BACKENDS)


def some_adjustments(dice):
    """A field without a sample is an error here, so a new one cannot slip past the shortcut."""

    def key():
        backend = dice.choice(BACKENDS)
        return dice.choice([backend.key, backend.named_key or backend.key])

    def target():
        return dice.choice([None, WEB.key]), key()

    samples = {name: frozenset({target()}) for name in ("unhealthy", "drained", "ejected", "waiting", "other_roles")}
    samples |= {name: frozenset({(WEB.key, key())}) for name in ("excused", "spared")}
    samples |= {
        "drained_agents": frozenset({dice.choice([*HOSTS, "10.0.0.2"])}),
        "weights": {target(): dice.randrange(3)},
        "silent": {key(): dice.choice(list(Reach))},
        "troubles": {target(): dice.choice(list(Trouble))},
        "departed": {dice.choice(HOSTS): Reason.LEFT},
    }
    samples |= {"cut": samples["drained"], "cut_agents": samples["drained_agents"]}
    return Adjustments(**{field.name: samples[field.name] for field in fields(Adjustments) if dice.random() < 0.3})


@pytest.mark.parametrize("seed", range(5))
def test_the_result_is_that_of_asking_about_every_backend(seed):
    dice = Random(seed)  # noqa: S311 - dice that a seed replays
    for _ in range(200):
        reach, adjustments = {host: dice.choice(list(Reach)) for host in HOSTS}, some_adjustments(dice)
        quick, thorough = (Conditions(reach.__getitem__, frozenset(), adjustments) for _ in range(2))
        object.__setattr__(thorough, "adjusted", frozenset(backend.address for backend in BACKENDS))
        assert resolve(WEB, AddressBook(), quick) == resolve(WEB, AddressBook(), thorough)
