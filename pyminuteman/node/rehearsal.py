"""Reads sources once and applies the policy to their VIPs, without starting a node."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import trio

from pyminuteman.api.problems.vips import explain_refusal
from pyminuteman.api.problems.wording import LISTED_MAX
from pyminuteman.config.checks import Remark
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.claims.own import claims_of
from pyminuteman.node import composition as make
from pyminuteman.sources.base import Source, SourceState, awaits_lookups
from pyminuteman.vips.check_files import closed_to_service
from pyminuteman.vips.model import VIP

_READ_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.3
"""A little more than a state waits for its host names."""


def rehearse(config: Configuration, kinds: Collection[str]) -> tuple[list[Remark], list[Remark]]:
    """The mistakes in a node's sources of these kinds, and warnings about them. It blocks."""
    policy, hosts = make.policy_of(config), {config.node.bind.address, *config.node.addresses}
    mistakes: list[Remark] = []
    warnings: list[Remark] = []
    for index, source in enumerate(config.sources):
        if source.kind not in kinds:
            continue
        reader = make.reader_of(source)
        state = trio.run(_first_state, reader)
        if state is None:  # the files may be installed later, or be on the host that the configuration is meant for
            warnings += _remarks(index, [f"it cannot be read: {reader.status.reason or 'no answer in time'}"])
            continue
        vouch = make.vouch_of(config, source)
        # The names may resolve only on the host that the files are meant for. The VIP's own address can be judged anyway.
        unresolved = [VIP(key) for key in dict.fromkeys(name.vip for name in state.host_names) if key in state.unknown]
        vips = [*state.vips, *unresolved]
        claims = claims_of(source.name, vips, node="", own_addresses=(), publish="all", vouch=vouch, standing=lambda _: ())
        invalid = [str(problem) for problem in state.problems if problem.kind == "invalid"]
        ignored = [str(problem) for problem in state.problems if problem.kind != "invalid"]
        mistakes += _remarks(index, [*invalid, *map(explain_refusal, policy.judge(claims, hosts).refusals)])
        warnings += _remarks(index, [*ignored, *closed_to_service(vip.settings.check for vip in state.vips)])
    return mistakes, warnings


def _remarks(index: int, texts: list[str]) -> list[Remark]:
    if len(texts) > LISTED_MAX:
        texts = [*texts[:LISTED_MAX], f"{len(texts) - LISTED_MAX:,} more VIPs or backends would be left out"]
    return [Remark(f"source[{index}]", text) for text in texts]


async def _first_state(source: Source) -> SourceState | None:
    state = None
    with trio.move_on_after(_READ_SECONDS):
        async with source.states() as states:
            while state is None or awaits_lookups(state):
                has_failed = bool(source.status.failures)  # a source that fails in part has a state too
                with trio.move_on_after(_POLL_SECONDS):
                    state = await anext(states)
                if has_failed and state is None:
                    break
    return state
