"""What is asked: every route and every verb, unless a reason is given here."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import click

from benchmarks.questions.shapes import BACKEND, VIP
from pyminuteman.cli.root import root
from pyminuteman.server.openapi import document

NODE = "balancer"
ROUNDS = 3


@dataclass(frozen=True, slots=True)
class Question:
    """A request such as ``GET /v1/status``, or the words of a command.

    Attributes:
        text: ``{at}`` stands for the present cursor of ``/v1/backends``.
        changes: The daemon goes on working after its answer, and that work counts too.
        reads_all: It needs all of the kernel's counters, which the daemon keeps for a second.
    """

    text: str
    body: Mapping[str, Any] | None = None
    changes: bool = False
    reads_all: bool = False

    @property
    def is_request(self) -> bool:
        return self.text.split()[0].isupper()

    @property
    def title(self) -> str:
        text = self.text.replace(VIP, "VIP").replace(BACKEND, "BACKEND").replace(NODE, "NODE").replace("{at}", "AT")
        until = (self.body or {}).get("until")
        return f"`{text}`, until {until}" if until else f"`{text}`"

    def covers(self, name: str) -> bool:
        """Whether it uses this route or verb."""
        return f"{self.text.partition('?')[0]} ".startswith(f"{name} ")


def _wait(until: str, **target: str) -> Question:
    return Question("POST /v1/wait", {"until": until, **target})


PUSH = Question("PUT /v1/sources/pushes", changes=True)
"""Its body is the table, unchanged."""
# Each change is followed by the one that undoes it, so that every round finds the same state.
QUESTIONS = (
    Question("GET /healthz"),
    Question("GET /v1/status"),
    Question("GET /v1/members"),
    Question("GET /v1/topology"),
    Question("GET /v1/history"),
    Question("GET /v1/config"),
    Question("GET /v1/openapi.json"),
    Question("GET /v1/events?format=json"),
    Question("GET /v1/vips"),
    Question("GET /v1/backends", reads_all=True),
    Question("GET /v1/backends?since={at}"),
    Question(f"GET /v1/backends?since={{at}}&of={VIP}", reads_all=True),
    Question("GET /v1/statistics", reads_all=True),
    Question(f"GET /v1/statistics?of={VIP}", reads_all=True),
    Question("GET /metrics", reads_all=True),
    Question("GET /", reads_all=True),
    _wait("balanced", source="pushes"),
    _wait("ready", backend=BACKEND),
    Question("POST /v1/drain", {"backend": BACKEND}, changes=True),
    Question("GET /v1/drains"),
    _wait("drained", backend=BACKEND),
    _wait("checked", backend=BACKEND),
    Question("POST /v1/undrain", {"backend": BACKEND}, changes=True),
    Question("POST /v1/weight", {"backend": BACKEND, "weight": 8}, changes=True),
    Question("POST /v1/reload", changes=True),
    PUSH,
    Question("status"),
    Question("members list"),
    Question("vips list"),
    Question(f"vips check {VIP}"),
    Question("backends", reads_all=True),
    Question("backends --out"),
    Question(f"backends {VIP}"),
    Question(f"drain backend {BACKEND} --dry-run"),
    Question(f"drain backend {BACKEND} --yes --wait 20", changes=True),
    Question("drain list"),
    Question(f"undrain backend {BACKEND}", changes=True),
    Question(f"weight {BACKEND} 9 --vip {VIP}", changes=True),
    Question(f"weight {BACKEND} --clear --vip {VIP}", changes=True),
    Question(f"weight {BACKEND} --clear", changes=True),
    Question(f"drain node {NODE} --yes", changes=True),
    Question(f"undrain node {NODE}", changes=True),
    Question("reload", changes=True),
)

NOT_TIMED = {
    "They do not ask the daemon": (
        *("check-config", "init", "ipvs", "join", "members run", "run", "token"),
        *("keys add", "keys generate", "keys list", "keys remove", "keys show", "keys use"),
        *("vips apply", "vips show", "vips watch"),
    ),
    "They need IPVS in the kernel in which they run": ("doctor", "dump", "trace"),
    "They need another member, a key or a held-back change": (
        *("POST /v1/confirm", "POST /v1/forget", "confirm", "keys rotate", "keys status", "members forget"),
    ),
    "They never end, or end the daemon": ("leave", "watch"),
}
"""Routes, verbs and whole groups of verbs, by the reason."""


def _verbs(group: click.Group, path: str = "") -> Iterator[str]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from _verbs(command, f"{path}{name} ")
        else:
            yield f"{path}{name}"


def forgotten() -> list[str]:
    """The routes and verbs of this checkout that have neither a question nor a reason."""
    names = list(_verbs(root))
    for path, methods in document()["paths"].items():
        names += [f"{method.upper()} {path.format(name='pushes')}" for method in methods]
    excused = tuple(f"{name} " for group in NOT_TIMED.values() for name in group)
    names = [name for name in names if not f"{name} ".startswith(excused)]
    return [name for name in names if not any(question.covers(name) for question in QUESTIONS)]
