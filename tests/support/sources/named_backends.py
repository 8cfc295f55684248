"""The backends that a file's host names give."""

import json
from pathlib import Path

from pyminuteman.sources.base import SourceState
from pyminuteman.sources.file import read_text_as
from pyminuteman.sources.host_names.address_cache import Answer
from pyminuteman.sources.host_names.backend_names import BackendNames

WEB = {"listen": "tcp://11.0.0.1:80"}
FAILED = Answer(failure="Name or service not known")
ANSWERS = {
    "a": Answer(("10.9.0.1", "10.9.0.2", "fd00::1")),
    "b": Answer(("10.9.0.3",)),
    "six": Answer(("fd00::6",)),
    "me": Answer(("127.0.1.1",)),
    "slow": Answer(is_pending=True),
}


def state_of(*backends, vip=WEB, names=None, left=None, **answers):
    other = {"listen": "udp://11.0.0.9:53"}
    reading = read_text_as("json", json.dumps({"vip": [vip | {"backend": backends}, other]}), Path("web.json"))
    own = ("127.0.0.1", "10.0.0.1", "10.7.0.1", "fd00::a")
    known = ANSWERS | answers
    return (names or BackendNames()).resolve(
        SourceState(reading.vips), reading.named, lambda name: known.get(name, FAILED), own, left
    )


def addresses(state):
    return [backend.address for backend in state.vips[0].backends]
