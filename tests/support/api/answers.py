"""Reads the API's answers about a status."""

from __future__ import annotations

import json
from typing import Any

from pyminuteman.api.answers import dump_chunks
from pyminuteman.api.problems import problems
from pyminuteman.api.vip_views import backends_view
from pyminuteman.controller.status.snapshot import Observation


def texts(kind: str, seen: Observation) -> list[str]:
    return [problem.text for problem in problems(seen) if problem.kind == kind]


def written(view: object) -> Any:
    """As whoever asks reads it."""
    return json.loads(b"".join(dump_chunks(view)))


def backends(seen: Observation) -> Any:
    return written(backends_view(seen))
