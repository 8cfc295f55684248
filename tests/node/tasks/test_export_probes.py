"""What backends on loopback answer when they are asked directly."""

import socket

import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.controller.exports import Answer, Question
from pyminuteman.health.kinds.exchanges import DatagramCheck
from pyminuteman.ipvs import Protocol, ServiceKey
from pyminuteman.node.tasks import export_probes
from pyminuteman.node.tasks.export_probes import ask_backend, ask_in_turn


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
        assert await ask_in_turn([question], ask_backend) == {question: Answer.ACCEPTS}
    assert await ask_in_turn([question], ask_backend) == {question: when_stopped}


@pytest.mark.trio
@pytest.mark.parametrize(
    ("understood", "has_check", "answer"),
    [(b"", False, Answer.ACCEPTS), (b"hi", True, Answer.ACCEPTS), (b"hi", False, Answer.SILENT)],
)
async def test_any_reply_of_a_udp_server_counts_where_tcp_is_dropped(
    monkeypatch: pytest.MonkeyPatch, understood: bytes, answer: Answer, *, has_check: bool
) -> None:
    async def dropped(_question: Question) -> Answer:
        return Answer.SILENT

    async def serve() -> None:
        while True:
            message, peer = await server.recvfrom(99)
            if message == understood:
                await server.sendto(b"yes", peer)

    monkeypatch.setattr(export_probes, "ask_by_tcp", dropped)
    with trio.socket.socket(type=socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        place = Endpoint(*server.getsockname())
        check = DatagramCheck(*place, b"hi", b"yes", 1) if has_check else None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            assert await ask_backend(Question(ServiceKey.udp("192.0.2.100", 53), place), check) is answer
            nursery.cancel_scope.cancel()
