"""Asks backends directly whether they can be reached from this host, and whether they are ready."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from pyminuteman.controller.exports import Answer, Question
from pyminuteman.controller.neighbours import answers_on_link
from pyminuteman.health.checks import Check, TCPCheck
from pyminuteman.health.kinds.exchanges import DatagramCheck
from pyminuteman.health.results import Result, blames_the_server, is_answer
from pyminuteman.health.running.attempts import attempt
from pyminuteman.ipvs import Protocol
from pyminuteman.node.tasks.export_checks import Checked

_ANSWER_SECONDS: Final = 1.5
"""It allows for one lost packet, which TCP repeats after a second."""
_REFUSAL_SECONDS: Final = 0.5
"""How long a datagram waits for an error, as in the default UDP check."""
_HEAD_START_SECONDS: Final = 0.05
"""Each backend has so long before the next one is asked, so that one question is usually enough."""


async def ask_in_turn(questions: Sequence[Question], ask: Callable[[Question], Awaitable[Answer]]) -> dict[Question, Answer]:
    """Ask until a backend accepts, and return the answers so far."""
    answers: dict[Question, Answer] = {}

    async def note(question: Question) -> None:
        answers[question] = await ask(question)
        if answers[question] is Answer.ACCEPTS:
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for question in questions:
            nursery.start_soon(note, question)
            await trio.sleep(_HEAD_START_SECONDS)
    return answers


async def ask_backend(question: Question, check: Check | None = None) -> Answer:
    """Ask one backend. ``check`` is this node's own for it, whose pass is an answer too where a firewall drops our TCP."""
    if question.service.protocol is Protocol.UDP and not question.is_routed:  # a routed server may listen on the VIP alone
        sent = await attempt(DatagramCheck(*question.backend, b"", None, _REFUSAL_SECONDS), _ANSWER_SECONDS)
        if sent.result is not Result.PASSED:
            return Answer.UNKNOWN if sent.result is None else Answer.CLOSED
        if sent.took_seconds < _REFUSAL_SECONDS:
            return Answer.ACCEPTS  # only a reply ends the wait early
    if check is None:
        return await ask_by_tcp(question)
    answer = Answer.SILENT

    async def run_check() -> None:
        nonlocal answer
        await trio.sleep(_HEAD_START_SECONDS)
        if (await attempt(check, _ANSWER_SECONDS)).result is Result.PASSED:
            answer = Answer.ACCEPTS
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_check)
        if (by_tcp := await ask_by_tcp(question)) is not Answer.SILENT:
            answer = by_tcp
            nursery.cancel_scope.cancel()
    return answer


async def ask_by_tcp(question: Question) -> Answer:
    """Begin a handshake and do not complete it, so that no server's program sees the question."""
    protocol, address, port = question.service.protocol, question.backend.address, question.backend.port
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


async def ask_readiness(checked: Checked) -> Answer | None:
    """What the check says against a backend that can be reached; None if nothing.

    A result may be from before a reboot, or from before the server opened its port. So the check is made anew if possible.
    """
    if checked.http is not None:
        made = await attempt(checked.http, _ANSWER_SECONDS)
        if made.result is Result.PASSED:
            return None
        if blames_the_server(made.reason):
            return Answer.NOT_READY
    return checked.by_result  # the server may have turned only this host away
