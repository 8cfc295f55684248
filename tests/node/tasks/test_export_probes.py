"""What backends on loopback answer when they are asked directly."""

from __future__ import annotations

import socket

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.controller.exports import Answer, Question
from pyminuteman.ipvs import Protocol, ServiceKey
from pyminuteman.node.tasks.export_probes import ask_in_turn


@pytest.mark.trio
@pytest.mark.parametrize(
    ("protocol", "is_routed", "when_stopped"),
    [(Protocol.TCP, False, Answer.ONLY_HOST), (Protocol.UDP, False, Answer.CLOSED), (Protocol.UDP, True, Answer.ACCEPTS)],
)
async def test_a_server_that_runs_and_stops(protocol: Protocol, when_stopped: Answer, *, is_routed: bool) -> None:
    with socket.socket(type=socket.SOCK_STREAM if protocol is Protocol.TCP else socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        if protocol is Protocol.TCP:
            server.listen()
        question = Question(ServiceKey(protocol, "192.0.2.100", 80), Endpoint(*server.getsockname()), is_routed)
        assert await ask_in_turn([question]) == {question: Answer.ACCEPTS}
    assert await ask_in_turn([question]) == {question: when_stopped}
