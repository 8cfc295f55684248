"""gRPC checks of a real grpcio server, and of servers that are something else."""

import logging
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress

import grpc
import pytest
import trio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from h2.config import H2Configuration
from h2.connection import H2Connection
from hyperframe.frame import GoAwayFrame, PingFrame, RstStreamFrame, SettingsFrame

from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.kinds import grpc as grpc_kind
from pyminuteman.health.results import Obstacle, Result, blames_the_check, blames_the_server
from pyminuteman.health.running.attempts import attempt
from pyminuteman.health.targets import target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.check_document import read_check
from pyminuteman.vips.check_files import require_files
from pyminuteman.vips.health_check import HealthCheck, InvalidHealthCheck
from pyminuteman.vips.model import Backend
from tests.support.etcd import tls_files
from tests.support.waiting import PATIENCE_SECONDS
from tests.support.web_server import Answer, web_server

pytestmark = [pytest.mark.trio, pytest.mark.concurrent]

STATES = health_pb2.HealthCheckResponse
LONG_NAME = "shop." * 40 + "Orders"
SETTINGS = SettingsFrame().serialize()


class Health(health.HealthServicer):
    def Check(self, request, context):  # noqa: N802 - gRPC's name
        self.metadata, self.seconds_left = dict(context.invocation_metadata()), context.time_remaining()
        return super().Check(request, context)


@contextmanager
def grpc_server(service, credentials=None, host="127.0.0.1"):
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool)
        if service is not None:
            health_pb2_grpc.add_HealthServicer_to_server(service, server)
        port = server.add_secure_port(f"{host}:0", credentials) if credentials else server.add_insecure_port(f"{host}:0")
        server.start()
        try:
            yield port
        finally:
            server.stop(None).wait()


@asynccontextmanager
async def replying(answer):
    """A server that sends what ``answer`` makes of the request, and then closes its half."""

    async def serve(stream) -> None:
        with suppress(trio.BrokenResourceError):
            await stream.send_all(answer(await stream.receive_some()))
            await stream.send_eof()
            async for _ in stream:
                pass

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, serve, [listener])
        yield listener.socket.getsockname()[1]
        nursery.cancel_scope.cancel()


async def run(check, port, address="127.0.0.1"):
    target = target_of(read_check(check, ()), CheckPolicy(timeout_seconds=20), Backend(address, port), Protocol.TCP)
    return await attempt(target.check, PATIENCE_SECONDS)


@pytest.mark.parametrize(("address", "host"), [("127.0.0.1", "127.0.0.1"), ("::1", "[::1]")])
async def test_only_serving_passes_and_not_serving_counts_as_503(address, host) -> None:
    service = Health()
    service.set(LONG_NAME, STATES.NOT_SERVING)
    with grpc_server(service, host=host) as port:
        assert (await run("grpc", port, address)).result is Result.PASSED
        assert 0 < service.seconds_left < 21
        failed = await run(f"grpc:{LONG_NAME}", port, address)
        assert (failed.result, failed.obstacle) == (Result.FAILED, None)
        assert failed.reason == f"{host}:{port}: answered NOT_SERVING (like 503)"
        assert blames_the_server(failed.reason)
        service.set(LONG_NAME, STATES.SERVING)
        assert (await run(f"grpc:{LONG_NAME}", port, address)).result is Result.PASSED


@pytest.mark.parametrize(("service", "words"), [(Health, "does not know the name 'shop'"), (lambda: None, "no health service")])
async def test_an_unknown_name_and_a_missing_service_count_as_404(service, words) -> None:
    with grpc_server(service()) as port:
        failed = await run("grpc:shop", port)
    assert (failed.result, failed.obstacle) == (Result.FAILED, Obstacle.TURNED_AWAY)
    assert words in failed.reason
    assert blames_the_check(failed.reason)


async def test_headers_reach_the_server_and_no_log(caplog) -> None:
    caplog.set_level(logging.DEBUG)
    with grpc_server(service := Health()) as port:
        made = await run({"kind": "grpc", "host": "shop.test", "headers": {"Authorization": "hush", "TE": "x"}}, port)
    assert (made.result, service.metadata["authorization"]) == (Result.PASSED, "hush")
    assert not [record for record in caplog.records if "hush" in record.getMessage() or record.name.startswith("hpack")]


async def test_tls_takes_the_keys_of_https(tmp_path) -> None:
    files, client = tls_files(tmp_path)
    pair = (tmp_path / "server.key").read_bytes(), (tmp_path / "server.pem").read_bytes()
    credentials = grpc.ssl_server_credentials([pair], files.ca_file.read_bytes(), require_client_auth=True)
    own = {"kind": "grpcs", "cert_file": str(client.certificate_file), "key_file": str(client.key_file)}
    trusting = own | {"ca_file": str(files.ca_file)}
    with grpc_server(Health(), credentials) as port:
        assert (await run(trusting, port)).result is Result.PASSED
        assert (await run(own | {"verify": False}, port)).result is Result.PASSED
        assert "certificate verify failed" in (await run(own, port)).reason
        assert "Hostname mismatch" in (await run(trusting | {"sni": "other.test"}, port)).reason
        assert (await run({"kind": "grpcs", "verify": False}, port)).result is Result.FAILED
        assert (await run("grpc", port)).result is Result.FAILED


async def test_a_check_and_a_server_of_different_versions_of_http_say_so(tmp_path) -> None:
    with grpc_server(Health()) as port:
        assert 'only HTTP/2; if that is gRPC, use a check of the kind "grpc"' in (await run("http:/", port)).reason
    tls_files(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    async with web_server(Answer(), tls=context) as server:
        assert "does not offer HTTP/2" in (await run({"kind": "grpcs", "verify": False}, server.port)).reason


@pytest.mark.parametrize(
    ("reply", "words"),
    [
        (b"", 'closed without an answer; if it expects TLS, use the kind "grpcs"'),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "answers in HTTP/1"),
        (b"SSH-2.0-x\r\n", "is not HTTP/2"),
        (SETTINGS + b"\0\0\1\1\4\0\0\0\1\xff", "is not valid HTTP/2"),
        (SETTINGS + GoAwayFrame().serialize(), "GOAWAY"),
        (SETTINGS + RstStreamFrame(1, error_code=7).serialize(), "reset the call with error 7"),
        (SETTINGS + PingFrame(flags=["ACK"]).serialize() * 2000, "more than 32768 bytes"),
    ],
    ids=range(7),
)
async def test_any_other_reply_fails_with_its_cause(reply, words) -> None:
    async with replying(lambda _: reply) as port:
        failed = await run("grpc", port)
    assert (failed.result, words in failed.reason) == (Result.FAILED, True), failed.reason


async def test_a_server_that_takes_one_call_for_each_connection_passes() -> None:
    def answer(request: bytes) -> bytes:
        server = H2Connection(H2Configuration(client_side=False))
        server.initiate_connection()
        server.receive_data(request)
        greeting = server.data_to_send() + GoAwayFrame(last_stream_id=1).serialize()
        server.send_headers(1, [(":status", "200"), ("content-type", "application/grpc")])
        server.send_data(1, b"\0\0\0\0\2\x08\1")
        server.send_headers(1, [("grpc-status", "0")], end_stream=True)
        return greeting + server.data_to_send()

    async with replying(answer) as port:
        assert (await run("grpc", port)).result is Result.PASSED


async def test_a_missing_extra_is_named_and_is_not_the_backends_fault(monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "h2", None)
    monkeypatch.delitem(sys.modules, "h2.connection")
    monkeypatch.setattr(grpc_kind, "_is_loaded", threading.Event())
    with pytest.raises(InvalidHealthCheck, match=r"pip install 'pyminuteman\[grpc\]'"):
        require_files(HealthCheck("grpc"))
    async with replying(lambda _: b"") as port:
        void = await run("grpc", port)
    assert void.result is None
    assert void.reason.endswith("pip install 'pyminuteman[grpc]'")
