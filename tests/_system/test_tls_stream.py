"""The memory of a TLS connection is freed at its end, without the garbage collector."""

import gc
import socket
import ssl
from contextlib import suppress

import pytest
import trio

from pyminuteman._system.http_server import ServerLimits
from pyminuteman._system.tls import verifying_context
from pyminuteman.addresses import Endpoint
from pyminuteman.api.options import ApiOptions
from pyminuteman.health.checks import HTTPCheck
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import attempt
from pyminuteman.http_client import HttpClient, HttpError, HttpOptions
from pyminuteman.server.application import open_api
from tests.api.double import Double
from tests.support.etcd import tls_files
from tests.support.waiting import PATIENCE_SECONDS, until_async

pytestmark = pytest.mark.trio


@pytest.fixture
def sessions():
    """Counts the TLS sessions that were made during the test, and that still exist."""

    def count():
        return sum(type(one) is ssl.SSLObject for one in gc.get_objects(generation=0))

    gc.disable()
    gc.collect(0)
    yield count
    gc.enable()


async def test_checks_of_a_frozen_server_leave_nothing(sessions):
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        check = HTTPCheck(address="127.0.0.1", port=frozen.getsockname()[1], tls=verifying_context(None, insecure=True))
        for _ in range(3):
            assert (await attempt(check, 0.05)).result is not Result.PASSED
    await trio.lowlevel.checkpoint()  # until then, trio holds the last cancellation
    assert sessions() == 0


async def test_requests_to_a_frozen_server_leave_nothing(sessions):
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        url = f"https://127.0.0.1:{frozen.getsockname()[1]}"
        async with HttpClient(url, HttpOptions(insecure=True, timeout_seconds=0.05)) as client:
            for _ in range(3):
                with suppress(HttpError):
                    await client.json("GET", "/")
            with trio.move_on_after(0.05):
                await client.json("GET", "/", timeout_seconds=PATIENCE_SECONDS)
            await until_async(lambda: sessions() == 0)


async def test_answered_requests_leave_nothing(tmp_path, sessions):
    tls_files(tmp_path)
    files = {"cert": tmp_path / "server.pem", "key": tmp_path / "server.key", "client_ca": tmp_path / "ca.pem"}
    ours = HttpOptions(insecure=True, certificate_file=tmp_path / "client.pem", key_file=tmp_path / "client.key")
    async with open_api(Double(), ApiOptions(socket=None, tcp=Endpoint("127.0.0.1", 0), **files)) as api:
        async with HttpClient(f"https://{api.tcp}", ours) as client:
            assert await client.json("GET", "/v1/status")
        await until_async(lambda: sessions() == 0)


async def test_the_apis_connections_leave_nothing(tmp_path, sessions):
    tls_files(tmp_path)
    files = {"cert": tmp_path / "server.pem", "key": tmp_path / "server.key", "client_ca": tmp_path / "ca.pem"}
    limits = ServerLimits(handshake_seconds=0.05)
    options = ApiOptions(socket=None, tcp=Endpoint("127.0.0.1", 0), **files)
    async with open_api(Double(), options, server_limits=limits) as api:
        async with await trio.open_tcp_stream(api.tcp.address, api.tcp.port) as silent:
            with trio.fail_after(PATIENCE_SECONDS):
                assert await silent.receive_some() == b""
        check = HTTPCheck(address=api.tcp.address, port=api.tcp.port, tls=verifying_context(None, insecure=True))
        await attempt(check, PATIENCE_SECONDS)
        await until_async(lambda: sessions() == 0)
