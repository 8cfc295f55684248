"""A check's TLS with servers that end early, write in small pieces, or read slowly."""

import socket
import ssl
from contextlib import asynccontextmanager, suppress

import pytest
import trio
from trio.testing import assert_checkpoints

from pyminuteman._system.tls import verifying_context
from pyminuteman.health.checks import HTTPCheck, connected
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import attempt
from pyminuteman.health.streams import TLSStream
from tests.support.tls_servers import tls  # noqa: F401 - a fixture
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.trio

OK = b"HTTP/1.1 200 OK\r\n\r\n"
TRUSTS_ALL = verifying_context(None, insecure=True)


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
def context(request, tls):  # noqa: F811
    tls.maximum_version = request.param
    return tls


@asynccontextmanager
async def serving(serve, context=None):
    """The port of a server that gives one blocking connection to ``serve``."""

    def accept():
        sock, _ = listener.accept()
        sock.settimeout(PATIENCE_SECONDS)
        with sock if context is None else context.wrap_socket(sock, server_side=True) as connection:
            serve(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE_SECONDS)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.to_thread.run_sync, accept)
            yield listener.getsockname()[1]


async def checked(port, **fields):
    return await attempt(HTTPCheck(address="127.0.0.1", port=port, tls=TRUSTS_ALL, **fields), PATIENCE_SECONDS)


async def test_a_close_without_an_alert_ends_the_body_and_is_not_answered_with_one(context):
    def serve(connection):
        connection.recv(999)
        connection.sendall(OK + b"so so")
        connection.shutdown(socket.SHUT_WR)  # from here on, the socket has no TLS
        heard.append(connection.recv(999))

    heard = []
    async with serving(serve, context) as port:
        outcome = await checked(port, expect=b"fine")
    assert outcome.reason.endswith("the body does not contain 'fine'")
    assert heard == [b""]


async def test_a_close_during_the_handshake_fails():
    async with serving(lambda connection: connection.recv(99999)) as port:
        outcome = await checked(port)
    assert outcome.result is Result.FAILED
    assert "EOF occurred in violation of protocol" in outcome.reason


async def test_a_reset_during_the_handshake_fails():
    async with serving(lambda connection: connection.recv(1)) as port:
        outcome = await checked(port)
    assert (outcome.result, outcome.reason) == (Result.FAILED, f"127.0.0.1:{port}: Connection reset by peer")


async def test_a_long_page_is_read_to_its_end(context):
    def serve(connection):
        connection.recv(999)
        connection.sendall(OK + bytes(100_000) + b"fine" + bytes(100_000))
        with suppress(ssl.SSLEOFError):  # a check sends no close_notify
            connection.unwrap()

    async with serving(serve, context) as port:
        assert (await checked(port, expect=b"fine")).result is Result.PASSED


async def test_a_message_may_be_larger_than_the_sockets_buffer(context):
    def serve(connection):
        with connection.makefile("rb") as file:
            assert file.read(len(message)) == message
        connection.sendall(b"all")

    message = bytes(range(256)) * 4096
    async with serving(serve, context) as port, connected("127.0.0.1", port) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)
        stream = TLSStream(sock, TRUSTS_ALL, "db.test")
        await stream.send_all(message)
        assert await stream.receive_some() == b"all"


async def test_records_that_have_arrived_together_do_not_keep_the_loop_from_other_tasks(context):
    def serve(connection):
        connection.recv(999)
        for piece in (b"a", b"b", b"cd", b"e"):
            connection.sendall(piece)

    async with serving(serve, context) as port:
        sock = trio.socket.socket()
        await sock.connect(("127.0.0.1", port))
        stream = TLSStream(sock, TRUSTS_ALL, "db.test")
        await stream.send_all(b"go")
    with sock:
        for letter in b"abcd":
            with assert_checkpoints():
                assert await stream.receive_some(1) == bytes([letter])
        with trio.move_on_after(0):
            await stream.receive_some()
        assert await stream.receive_some() == b"e"
