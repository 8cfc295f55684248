"""Asks backends directly whether they can be reached from this host, whatever their health check says."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import trio

from pyminuteman.controller.exports import Answer, Question
from pyminuteman.controller.neighbours import answers_on_link
from pyminuteman.health.checks import TCPCheck
from pyminuteman.health.kinds.exchanges import DatagramCheck
from pyminuteman.health.results import Result, is_answer
from pyminuteman.health.running.attempts import attempt
from pyminuteman.ipvs import Protocol

_ANSWER_SECONDS: Final = 1.5
"""It allows for one lost packet, which TCP repeats after a second."""
_REFUSAL_SECONDS: Final = 0.5
"""How long a datagram waits for an error, as in the default UDP check."""
_HEAD_START_SECONDS: Final = 0.05
"""Each backend has so long before the next one is asked, so that one question is usually enough."""


async def ask_in_turn(questions: Sequence[Question]) -> dict[Question, Answer]:
    """Ask until a backend accepts, and return the answers so far."""
    answers: dict[Question, Answer] = {}

    async def note(question: Question) -> None:
        answers[question] = await _ask(question)
        if answers[question] is Answer.ACCEPTS:
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for question in questions:
            nursery.start_soon(note, question)
            await trio.sleep(_HEAD_START_SECONDS)
    return answers


async def _ask(question: Question) -> Answer:
    protocol, address, port = question.service.protocol, question.backend.address, question.backend.port
    if protocol is Protocol.UDP and not question.is_routed:  # a routed server may listen on the VIP alone
        sent = await attempt(DatagramCheck(address, port, b"", None, _REFUSAL_SECONDS), _ANSWER_SECONDS)
        if sent.result is not Result.PASSED:
            return Answer.UNKNOWN if sent.result is None else Answer.CLOSED

    # With the other protocols, any answer to TCP is the sign that the host is there.
    of_host = Answer.ONLY_HOST if protocol is Protocol.TCP else Answer.ACCEPTS
    tried = await attempt(TCPCheck(address, port, half_open=True), _ANSWER_SECONDS)
    if tried.result is None:
        return Answer.UNKNOWN
    if tried.result is Result.PASSED:
        return Answer.ACCEPTS
    if is_answer(tried.result, tried.obstacle):
        return of_host
    may_be_filtered = question.is_routed or protocol is not Protocol.TCP  # its clients do not come the way that this came
    if may_be_filtered and await answers_on_link(address, _ANSWER_SECONDS):
        return of_host
    return Answer.SILENT
