"""Each kind of check, as a VIP describes it, against a real server."""

import socket
import tomllib
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest
import trio
from cryptography.hazmat.primitives import serialization

from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.results import NOT_MADE, Result
from pyminuteman.health.running.attempts import attempt
from pyminuteman.health.targets import permitted, suits, target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.sources.tags import setting
from pyminuteman.vips.check_document import read_check
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import Backend, BackendKey
from tests.support.host_namespaces import own_namespace
from tests.support.tls_servers import (
    issue,
    running,
    tls,  # noqa: F401 - a fixture
)
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS, until
from tests.support.web_server import CUT, Answer, web_server

pytestmark = pytest.mark.concurrent

PATIENT = CheckPolicy(timeout_seconds=PATIENCE_SECONDS)


def target(check, port, address="127.0.0.1", protocol=Protocol.TCP):
    return target_of(read_check(check, ()), PATIENT, Backend(address, port), protocol)


async def run(*arguments, **options):
    made = target(*arguments, **options)
    return await attempt(made.check, made.policy.timeout_seconds)


async def failure(*arguments, **options):
    """Why the check fails; empty if it passes."""
    return (await run(*arguments, **options)).reason


@pytest.fixture(params=["127.0.0.1", "::1"])
def address(request):
    try:
        socket.create_server((request.param, 0), family=family_of(request.param)).close()
    except OSError as error:
        pytest.skip(f"loopback does not have {request.param}: {error}")
    return request.param


def family_of(address):
    return socket.AF_INET6 if ":" in address else socket.AF_INET


# HTTP


@pytest.mark.trio
async def test_the_request_has_the_method_host_and_headers():
    check = {"kind": "http", "path": "/up?deep=1", "method": "post", "host": "shop.test", "headers": {"accept": "text/x"}}
    async with web_server(Answer()) as server:
        assert await failure(check, server.port) == await failure("http", server.port) == ""
    full, plain = server.requests
    assert (full.method, full.target, full.headers["content-length"]) == ("POST", "/up?deep=1", "0")
    assert (full.headers["host"], full.headers["accept"]) == ("shop.test", "text/x")
    assert (plain.method, plain.target, plain.headers["host"]) == ("GET", "/", f"127.0.0.1:{server.port}")


@pytest.mark.trio
@pytest.mark.parametrize(
    ("statuses", "status", "passes"),
    [(None, 204, True), (None, 304, False), ("2xx,3xx", 302, True), ([401], 401, True), ([401], 200, False)],
)
async def test_only_the_accepted_statuses_pass(statuses, status, passes):
    async with web_server(Answer(status)) as server:
        reason = await failure({"kind": "http", "statuses": statuses, "path": "/a?token=hush"}, server.port)
    assert reason == ("" if passes else f"127.0.0.1:{server.port}/a: answered {status}")


@pytest.mark.trio
@pytest.mark.parametrize("status", [301, 302, 308])
async def test_a_redirect_fails_with_an_example_that_passes_in_a_file_a_label_and_python(status):
    async with web_server(Answer(status)) as server:
        reason = await failure("http:/ready?token=hush", server.port)
        assert "hush" not in reason
        example = reason.partition("as in ")[2]
        in_file = tomllib.loads(f"check = {example}")["check"]
        assert in_file["path"] == "/ready"
        assert await failure(in_file, server.port) == ""
    assert read_check(in_file, ()) == read_check(setting("check", example), ()) == HealthCheck(**in_file)


@pytest.mark.trio
@pytest.mark.parametrize(
    ("answer", "fault"),
    [
        (Answer(body=[b"role: pri", 0.02, b"mary"]), ""),
        (Answer(headers={"content-length": "13"}, body=[0.02, b"role: pri", 0.02, b"mary"]), ""),
        (Answer(body=[b"primary", 600.0]), ""),
        (Answer(headers={"x-role": "primary"}, body=[b"replica"]), "does"),
        (Answer(headers={"content-length": "13"}, body=[b"role: pri", CUT]), "does"),
        (Answer(body=[b"x" * 200_000, b"primary"]), "is too long; the first 128 KiB do"),
    ],
    ids=["chunks", "pieces", "endless", "only in a header", "cut off", "too late"],
)
async def test_the_body_must_contain_the_text(answer, fault):
    async with web_server(answer) as server:
        reason = await failure({"kind": "http", "expect": "primary"}, server.port)
    assert reason == (fault and f"127.0.0.1:{server.port}/: the body {fault} not contain 'primary'")


@pytest.mark.trio
async def test_another_port_is_asked_and_not_the_backends_own():
    async with web_server(Answer(503)) as service, web_server(Answer()) as manager:
        assert await failure({"kind": "http", "port": manager.port}, service.port) == ""
    assert (service.connections, manager.connections) == (0, 1)


# HTTPS


@pytest.mark.trio
async def test_https_verifies_the_name_of_sni_or_else_of_host(tls, tmp_path):  # noqa: F811
    check = {"kind": "https", "ca_file": str(tmp_path / "ca.pem"), "expect": "fine"}
    async with web_server(Answer(body=[b"fi", b"ne"]), tls=tls) as server:
        assert await failure(check | {"host": "db.test:8443"}, server.port) == ""
        assert await failure(check | {"host": "shop.test", "sni": "db.test"}, server.port) == ""
        assert "Hostname mismatch" in await failure(check | {"host": "shop.test"}, server.port)
        assert "IP address mismatch" in await failure(check, server.port)
    assert tls.asked == ["db.test", "db.test", "shop.test", None]
    assert [request.headers["host"] for request in server.requests] == ["db.test:8443", "shop.test"]


@pytest.mark.trio
async def test_an_unknown_authority_passes_only_without_verification(tls):  # noqa: F811
    async with web_server(Answer(), tls=tls) as server, web_server(Answer()) as plain:
        assert "certificate verify failed" in await failure({"kind": "https", "host": "db.test"}, server.port)
        assert await failure({"kind": "https", "sni": "other.test", "verify": False}, server.port) == ""
        assert (await run({"kind": "https", "verify": False}, plain.port)).result is Result.FAILED
    assert tls.asked == ["db.test", "other.test"]


@pytest.mark.trio
async def test_the_ca_file_is_followed_and_its_absence_is_not_the_backends_fault(tls, tmp_path):  # noqa: F811
    path = tmp_path / "ca.pem"
    check = {"kind": "https", "host": "db.test", "ca_file": str(path)}
    async with web_server(Answer(), tls=tls) as server:
        assert await failure(check, server.port) == ""
        path.rename(tmp_path / "away.pem")
        void = await run(check, server.port)
        assert (void.result, void.reason.startswith(NOT_MADE), str(path) in void.reason) == (None, True, True)
        assert "not a regular file" in await failure(check | {"ca_file": str(tmp_path)}, server.port)
        path.write_bytes(issue("another authority")[1].public_bytes(serialization.Encoding.PEM))
        assert "certificate verify failed" in await failure(check, server.port)
        (tmp_path / "away.pem").rename(path)
        assert await failure(check, server.port) == ""


# TCP and UDP


@asynccontextmanager
async def stream_server(address, *pieces):
    """Reads a line, sends the pieces and closes. Yields its port, and a channel with the lines."""
    heard, lines = trio.open_memory_channel(100)

    async def serve(stream):
        with suppress(trio.BrokenResourceError):
            heard.send_nowait(await stream.receive_some())
            for piece in pieces:
                await stream.send_all(piece)
                await trio.sleep(0.01)

    listeners = await trio.open_tcp_listeners(0, host=address)
    async with heard, lines, trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, serve, listeners)
        yield listeners[0].socket.getsockname()[1], lines
        nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_tcp_sends_and_expects(address):
    ping = {"kind": "tcp", "send": "PING\r\n"}
    async with stream_server(address, b"+PO", b"NG\r\n") as (port, lines):
        for more in ({"expect": "+PONG"}, {"expect_hex": "0d 0a"}, {"expect": ""}, {}):
            assert await failure(ping | more, port, address) == ""
            with trio.fail_after(PATIENCE_SECONDS):
                assert await lines.receive() == b"PING\r\n"
        assert (await failure(ping | {"expect": "+OK"}, port, address)).endswith("'+PONG', and does not contain '+OK'")
        assert await failure("syn", port, address) == await failure("tcp", port, address) == ""
    async with stream_server(address) as (port, _):
        assert (await failure(ping | {"expect": ""}, port, address)).endswith("closed without a reply")


@pytest.mark.trio
@pytest.mark.parametrize(
    ("reply", "words"),
    [
        (b"-NOAUTH Authentication required.\r\n", "the reply begins with '-NOAUTH', and does not contain '+PONG' within 1 s"),
        (b"HUSHHUSH is wrong", "the reply does not contain '+PONG' within 1 s"),
        (b"", "no answer within 1 s"),
    ],
)
async def test_a_wrong_answer_on_an_open_connection_is_quoted_without_what_was_sent(reply, words):
    async def answer(stream):
        await stream.send_all(reply)
        await trio.sleep_forever()

    check = {"kind": "tcp", "send": "AUTH hushhush\r\nPING\r\n", "expect": "+PONG", "timeout": 1}
    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, answer, 0, host="127.0.0.1"))
        while (result := await run(check, listener.socket.getsockname()[1])).result is None:
            pass  # this process was stalled
        nursery.cancel_scope.cancel()
    assert result.reason.endswith(words)


@pytest.mark.trio
async def test_an_http_body_may_end_with_the_connection(address):
    async with stream_server(address, b"HTTP/1.0 200 OK\r\n", b"\r\nall ", b"well") as (port, lines):
        assert await failure({"kind": "http", "expect": "all well"}, port, address) == ""
        assert (b"Host: [::1]:" if ":" in address else b"Host: 127.0.0.1:") in lines.receive_nowait()
        assert "does not contain" in await failure({"kind": "http", "expect": "ill"}, port, address)


@pytest.mark.trio
async def test_udp_needs_a_reply_only_if_one_is_expected(address):
    async def answer_pings(server):
        while True:
            message, sender = await server.recvfrom(100)
            if message == b"\0ping":
                await server.sendto(b"a pong", sender)

    ping, ignored = {"kind": "udp", "send_hex": "0070696e67"}, {"kind": "udp", "timeout": 0.5}
    with trio.socket.socket(family_of(address), socket.SOCK_DGRAM) as server:
        await server.bind((address, 0))
        port = server.getsockname()[1]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer_pings, server)
            assert await failure(ping, port, address) == await failure(ping | {"expect": "pong"}, port, address) == ""
            assert "does not contain 'pang'" in await failure(ping | {"expect": "pang"}, port, address)
            await target(ignored, port, address).check.run()
            assert (await run(ignored | {"expect": ""}, port, address)).result in {Result.SILENT, None}
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("check", ["syn", "tcp", "udp", "http", "https", "dns:db.test", {"kind": "udp", "expect": "x"}])
def test_every_kind_notices_a_closed_port(check, address):
    with own_namespace():
        assert trio.run(run, check, 4000, address, Protocol.UDP).result is Result.REFUSED


@pytest.mark.trio
async def test_a_command_gets_its_arguments_without_a_shell(tmp_path):
    (tmp_path / "10.0.0.5 $HOME 8008").touch()
    check = {"kind": "exec", "command": [tool("test"), "-e", f"{tmp_path}/{{address}} $HOME {{port}}"]}
    assert await failure(check, 8008, "10.0.0.5", Protocol.SCTP) == await failure(check | {"port": 8008}, 1, "10.0.0.5") == ""
    assert (await failure(check, 8008, "10.0.0.6")).endswith("exited with status 1")


# Servers of Debian


@pytest.mark.servers
def test_dns_asks_unbound_over_the_vips_protocol(tmp_path):
    (tmp_path / "unbound.conf").write_text(
        f'server:\n interface: 127.0.0.1\n username: ""\n chroot: ""\n pidfile: ""\n directory: "{tmp_path}"\n'
        ' use-syslog: no\n module-config: "iterator"\n local-zone: "." refuse\n local-zone: "shop.test." static\n'
        ' local-data: "db.shop.test. A 10.0.0.5"\n local-data: "shop.test. MX 1 db.shop.test."\n'
        + "".join(f" local-data: 'long.shop.test. TXT \"{letter * 200}\"'\n" for letter in "abcd")
    )
    command, log = (tool("unbound"), "-d", "-c", tmp_path / "unbound.conf"), tmp_path / "log"

    def ask(protocol, name, kind="A"):
        return trio.run(failure, {"kind": "dns", "name": name, "type": kind}, 53, "127.0.0.1", protocol)

    with own_namespace(), running(*command, log=log) as unbound:
        until(lambda: not ask(Protocol.TCP, "db.shop.test"), log.read_text)
        for protocol in (Protocol.UDP, Protocol.TCP):
            assert ask(protocol, "db.shop.test.") == ask(protocol, "shop.test", "mx") == ""
            assert ask(protocol, "long.shop.test", "TXT") == "", "an answer that is too long for a datagram"
            assert ask(protocol, "db.shop.test", "AAAA").endswith("db.shop.test AAAA with no record")
            assert ask(protocol, "gone.shop.test").endswith("with NXDOMAIN")
            assert ask(protocol, ".", "NS").endswith("with REFUSED")
        unbound.kill()
        unbound.wait()
        assert ask(Protocol.UDP, "db.shop.test") == "127.0.0.1:53: Connection refused"


@pytest.mark.trio
async def test_dns_is_not_satisfied_by_another_service():
    async with stream_server("127.0.0.1", b"220 mail.test ESMTP\r\n") as (port, _):
        assert "not a DNS answer" in await failure("dns:db.test", port)


# Where checks go


@pytest.mark.parametrize(
    ("check", "protocols"),
    [
        ("", ""),
        ("syn", "TCP"),
        ("udp", "UDP"),
        ("dns:db.test", "TCP UDP"),
        ("exec:/bin/true", "TCP UDP SCTP"),
        ({"kind": "http", "port": 8008}, "TCP UDP SCTP"),
    ],
)
def test_a_default_check_applies_to_the_protocols_that_it_can_judge(check, protocols):
    names = [name for name in ("TCP", "UDP", "SCTP") if suits(read_check(check, ()), Protocol[name])]
    assert names == protocols.split()


@pytest.mark.trio
async def test_a_guarded_port_of_a_host_is_not_checked():
    async with web_server(Answer()) as server:
        check = read_check({"kind": "http", "port": server.port}, ())

        async def made(backend, hosts=(), own=()):
            allowed = permitted(target_of(check, PATIENT, backend, Protocol.TCP, own), {server.port}, hosts)
            return (await attempt(allowed.check, 30)).reason

        assert "policy.guarded_ports" in await made(Backend("127.0.0.1", 80), hosts={"127.0.0.1"})
        assert "policy.guarded_ports" in await made(Backend("127.0.0.1", 80, agent="127.0.0.1"))
        assert server.connections == 0
        container = Backend("127.0.0.2", 80, agent="127.0.0.2", local=BackendKey("127.0.0.1", 80))
        assert await made(container, hosts={"127.0.0.2"}, own={"127.0.0.2"}) == "", "a container's own port is not the host's"
