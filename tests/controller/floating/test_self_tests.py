"""What a node concludes about a routed service from its connections to the backends."""

import socket

import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.controller.floating import self_tests
from pyminuteman.controller.floating.services import FloatingService
from pyminuteman.controller.own_connections import OwnConnection, OwnConnections
from pyminuteman.host.interfaces import gateways
from pyminuteman.ipvs import ServiceKey

pytestmark = pytest.mark.trio

WEB = ServiceKey.tcp("192.0.2.10", 80)


@pytest.mark.parametrize(
    ("address", "listens", "has_working_backend", "expected"),
    [
        ("127.0.0.2", True, False, {WEB: True}),
        ("127.0.0.2", False, True, {WEB: True}),  # it may listen on the VIP alone
        ("127.0.0.2", False, False, {}),  # it has stopped for every node
        ("127.0.0.1", True, False, {WEB: True}),
        ("127.0.0.1", False, False, {WEB: False}),  # this host's own refusal shows no way to any server
    ],
)
async def test_a_refusal_shows_only_that_another_host_is_there(monkeypatch, address, listens, has_working_backend, expected):
    monkeypatch.setattr(gateways, "next_hop", lambda _address: (None, None))
    tests = self_tests.SelfTests(OwnConnections())
    with socket.socket() as server:
        server.bind((address, 0))
        if listens:
            server.listen()
        doubted = {WEB: FloatingService(has_working_backend, frozenset(), (Endpoint(*server.getsockname()),))}
        assert tests.judge(doubted, 2) == {}
        tried = trio.Event()
        real_try = tests._try

        async def note_try(*arguments):
            await real_try(*arguments)
            tried.set()

        monkeypatch.setattr(tests, "_try", note_try)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tests.run)
            await tried.wait()
            nursery.cancel_scope.cancel()
    assert tests.judge(doubted, 2) == expected


async def test_a_connection_to_a_vip_is_known_as_our_own_before_it_arrives_and_while_the_kernel_lists_it():
    own = OwnConnections()
    tests = self_tests.SelfTests(own)
    with trio.socket.socket() as server:
        await server.bind(("127.0.0.1", 0))
        server.listen()
        tests.judge({ServiceKey.tcp(*server.getsockname()): FloatingService(True, frozenset())}, 2)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tests.run)
            accepted, (_, port) = await server.accept()
            accepted.close()
            nursery.cancel_scope.cancel()
        connection, now = OwnConnection(port, *server.getsockname()), trio.current_time()
    assert (own.all(now), own.all(now + 130)) == ({connection}, set())
    own.add(connection._replace(local_port=1), now + 130)
    assert not own.has(connection, now)
