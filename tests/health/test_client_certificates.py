"""An HTTPS check shows a client certificate."""

import socket
import ssl
from contextlib import suppress

import pytest
import trio
import trustme

from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.results import NOT_MADE, Result
from pyminuteman.health.running.attempts import attempt
from pyminuteman.health.targets import target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.sources.document import read_document
from pyminuteman.vips.check_document import plain_check, read_check
from pyminuteman.vips.check_files import require_files
from pyminuteman.vips.health_check import HealthCheck, InvalidHealthCheck
from pyminuteman.vips.model import Backend
from tests.support.etcd import tls_files
from tests.support.servers.etcd_server import EtcdCluster
from tests.support.waiting import PATIENCE_SECONDS
from tests.support.web_server import Answer, web_server

ASKS = "the server asks for a client certificate"


@pytest.fixture
def files(tmp_path):
    server, client = tls_files(tmp_path)
    return server, {"cert_file": str(client.certificate_file), "key_file": str(client.key_file)}


async def run(port, directory, **keys):
    check = read_check({"kind": "https", "path": "/health", "ca_file": str(directory / "ca.pem"), **keys}, ())
    made = target_of(check, CheckPolicy(timeout_seconds=PATIENCE_SECONDS), Backend("127.0.0.1", port), Protocol.TCP)
    return await attempt(made.check, PATIENCE_SECONDS)


@pytest.mark.servers
@pytest.mark.trio
async def test_a_real_etcd_passes_only_with_a_certificate(tmp_path, files):
    server, own = files
    with EtcdCluster(tmp_path, tls=server) as cluster:
        port = int(cluster.urls[0].rpartition(":")[2])
        assert (await run(port, tmp_path, **own, expect='"health":"true"')).result is Result.PASSED
        without = await run(port, tmp_path)
    assert without.result is Result.FAILED
    assert ASKS in without.reason


@pytest.mark.trio
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_renewed_files_are_used_and_half_a_renewal_is_not_the_backends_fault(tmp_path, files, version):
    _, own = files
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tmp_path / "ca.pem")
    context.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    context.verify_mode, context.maximum_version = ssl.CERT_REQUIRED, version
    stranger = trustme.CA().issue_cert("client.example")
    async with web_server(Answer(), tls=context) as server:
        assert (await run(server.port, tmp_path, **own)).result is Result.PASSED
        stranger.private_key_pem.write_to_path(own["key_file"])
        assert (await run(server.port, tmp_path, **own)).reason.startswith(NOT_MADE)
        stranger.cert_chain_pems[0].write_to_path(own["cert_file"])
        assert (await run(server.port, tmp_path, **own)).result is Result.FAILED


@pytest.mark.trio
async def test_the_certificate_is_shown_to_a_server_that_asks_after_the_request(tmp_path, files):
    _, own = files
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tmp_path / "ca.pem")
    context.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    context.verify_mode, context.post_handshake_auth = ssl.CERT_REQUIRED, True

    def serve(listener):
        with context.wrap_socket(listener.accept()[0], server_side=True) as stream, suppress(ssl.SSLError):
            stream.recv(999)
            stream.verify_client_post_handshake()
            stream.do_handshake()
            stream.settimeout(0.05)
            while not stream.getpeercert():
                with suppress(TimeoutError):
                    if not stream.recv(999):  # reading also takes in the certificate
                        return
            stream.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.to_thread.run_sync, serve, listener)
            outcome = await run(listener.getsockname()[1], tmp_path, **own)
    assert outcome.result is Result.PASSED


def test_the_files_are_tried_when_the_check_is_read(tmp_path, files):
    _, own = files
    require_files(HealthCheck("https", **own))
    for wrong, words in (
        ({"key_file": str(tmp_path / "server.key")}, "cannot be loaded with its key"),
        ({"key_file": ""}, "cannot be loaded with its key"),
        ({"key_file": str(tmp_path)}, "is not a file"),
        ({"cert_file": ""}, "has no effect without cert_file"),
    ):
        with pytest.raises(InvalidHealthCheck, match=words):
            require_files(HealthCheck("https", **own | wrong))


def test_the_key_is_neither_shown_nor_shared():
    check = HealthCheck("https", cert_file="/etc/client.pem", key_file="/etc/hush.key")
    assert "hush" not in f"{check} {check!r} {plain_check(check, secrets=False)}"
    assert read_check(plain_check(check), ()) == check
    with pytest.raises(InvalidHealthCheck) as error:
        HealthCheck("https", cert_file="/etc/client.pem", key_file="hush, a key in place of its file")
    assert "hush" not in str(error.value)


@pytest.mark.parametrize("key", ["cert_file", "key_file"])
def test_a_document_from_the_network_cannot_name_them(key):
    reading = read_document({"vip": [{"listen": "tcp://11.0.0.1:80", "check": {"kind": "https", key: "/etc/client.pem"}}]})
    assert f"can name a {key} only in a file on the node" in str(reading)
