"""Reads the API's answers about a status."""

import json
from typing import Any

from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.server.answers import dump_chunks
from pyminuteman.views.problems import problems
from pyminuteman.views.vips import backends_view


def texts(kind: str, seen: Observation) -> list[str]:
    return [problem.text for problem in problems(seen) if problem.kind == kind]


def written(view: object) -> Any:
    """As whoever asks reads it."""
    return json.loads(b"".join(dump_chunks(view)))


def backends(seen: Observation) -> Any:
    return written(backends_view(seen))
