"""The soak changes every option of a VIP and every setting of a host, or says why it does not."""

import json
from importlib.resources import files
from itertools import chain, islice

from pyminuteman.config.settings import KEYS
from tests.soak.hosts.choices import WITHOUT_A_STEP
from tests.soak.hosts.schedule import HostPlanner
from tests.soak.steps import Kind


def keys_of_the_product() -> set[str]:
    schema = json.loads(files("pyminuteman.sources").joinpath("vips.schema.json").read_text())
    keys: set[str] = set()
    for table in ("vip", "backend"):
        keys.update(f"{table}.{key}" for key in schema["$defs"][table]["properties"])
    for section in ("host", "ipvs"):
        keys.update(f"{section}.{key}" for key in KEYS[section])
    return keys


def keys_with_a_step() -> set[str]:
    keys: set[str] = set()
    for step in chain.from_iterable(islice(HostPlanner(1, 2).rounds(), 30)):
        prefix = "vip." if step.kind is Kind.EDIT_VIP else ""
        keys.update(prefix + key for key, value in step.changes.items() if value is not None)
        for backend in step.changes.get("backend", ()):
            keys.update(f"backend.{key}" for key in backend)
    return keys


def test_each_key_has_either_a_step_or_a_reason() -> None:
    assert keys_of_the_product() - keys_with_a_step() == set(WITHOUT_A_STEP), "see tests/soak/hosts/choices.py"
