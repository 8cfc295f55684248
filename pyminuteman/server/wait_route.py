"""``POST /v1/wait``: whether one of the node's waits is over. Clients repeat it, so that no wait holds a request open."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio
from starlette.requests import Request
from starlette.responses import Response

from pyminuteman.api import schema
from pyminuteman.api.waiting import NotDrained
from pyminuteman.controller.node_api import NodeAPI
from pyminuteman.server.answers import JSON, ApiError, dump
from pyminuteman.server.requests import WaitRequest, read_wait
from pyminuteman.views.node import held_back_view
from pyminuteman.views.targets import BadTarget

_LONGEST_SECONDS: Final = 8.0
"""A whole request may take 10 s."""


async def answer_wait(node: NodeAPI, request: Request) -> Response:
    """Look once at what the request waits for."""
    question = await read_wait(request)
    seconds = min(question.timeout_seconds, _LONGEST_SECONDS)
    try:
        if question.until == "balanced":
            answer = await _balance(node, question.source, seconds)
        else:
            answer = await _look(_why_not(node, question), seconds)
    except BadTarget as error:
        raise ApiError(error.status, error.code, str(error), error.hint) from None
    except NotDrained as error:
        raise ApiError(409, "not_drained", str(error)) from None
    return Response(dump(answer), media_type=JSON)


def _why_not(node: NodeAPI, question: WaitRequest) -> Callable[[], Awaitable[str]]:
    if question.until == "drained":
        return partial(node.waits.why_not_drained, question.node, question.backend, question.vip)
    why_not = node.waits.why_not_ready if question.until == "ready" else node.waits.why_not_checked
    return partial(why_not, question.backend, question.vip)


async def _look(why_not: Callable[[], Awaitable[str]], seconds: float) -> schema.Waited:
    with trio.move_on_after(seconds):
        obstacle = await why_not()
        return schema.Waited(over=not obstacle, obstacle=obstacle)
    return schema.Waited(over=False)


async def _balance(node: NodeAPI, source: str, seconds: float) -> schema.Waited:
    if source not in {runner.name for runner in (await node.status.observe(checks=False)).runners}:
        raise ApiError(404, "no_such_source", f"there is no source {source[:100]!r}", "see /v1/status")
    with trio.move_on_after(seconds) as deadline:
        await node.waits.applied({source})
    problems = [schema.Problem(*problem) for problem in await node.waits.problems({source})]
    held_back = held_back_view((await node.status.observe(checks=False)).kernels[0])
    return schema.Waited(over=not deadline.cancelled_caught, problems=problems, held_back=held_back)
