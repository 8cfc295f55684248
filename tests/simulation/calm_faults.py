"""Faults that the product once had, each of which harmed a VIP whose backends were all healthy."""

from collections.abc import Sequence
from typing import Any

import pytest

from pyminuteman.controller.backends import rule
from pyminuteman.controller.backends.probes import schedule
from pyminuteman.vips.choosing import choice
from pyminuteman.vips.choosing.choice import Candidate
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.resolution import Reach, Resolution
from pyminuteman.vips.table.slow_start import SlowStarts


def silence_is_proof(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(rule, "_is_silence_proof", lambda *_, **__: True)


def suspicion_is_proof(patch: pytest.MonkeyPatch) -> None:
    right = rule.grade_host

    def grade_host(*arguments: Any, **named: Any) -> Reach:
        reach = right(*arguments, **named)
        return Reach.DOWN if reach is Reach.SUSPECT else reach

    patch.setattr(rule, "grade_host", grade_host)


def probes_are_impatient(patch: pytest.MonkeyPatch) -> None:
    """A probe has a fixed timeout, and hears no late answer."""
    right = schedule.Probes._probe
    patch.setattr(schedule.Probes, "_probe", lambda *given: right(*given)._replace(timeout_seconds=schedule.QUICK_SECONDS))
    patch.setattr(schedule.Probes, "record_late", lambda *_: False)


def doubts_have_no_limit(patch: pytest.MonkeyPatch) -> None:
    """Overloaded and waiting backends stay out, as long as one other is left."""

    def without_doubtful(group: Sequence[Candidate], *_: object) -> list[Candidate]:
        answering = [candidate for candidate in group if candidate.trouble < Trouble.FLAPPING]
        return answering or [min(group, key=lambda candidate: candidate.trouble)]

    right = choice._without_doubtful
    patch.setattr(
        choice,
        "_without_doubtful",
        lambda group, wanted, settings: (right if settings.scheduler == "dh" else without_doubtful)(group, wanted, settings),
    )


def slow_start_changes_the_scheduler(patch: pytest.MonkeyPatch) -> None:
    right = SlowStarts.apply

    def apply(starts: SlowStarts, resolution: Resolution, *arguments: Any, **named: Any) -> Resolution:
        scaled = right(starts, resolution, *arguments, **named)
        return scaled if scaled.slow_starts else resolution

    patch.setattr(SlowStarts, "apply", apply)
