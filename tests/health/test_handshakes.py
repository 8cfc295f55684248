"""Which servers a check over TLS reaches, and what it says of the others."""

import socket
import ssl
from contextlib import suppress

import pytest
import trio
import trustme

from pyminuteman.health.handshakes import why_broken
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.running.attempts import attempt
from pyminuteman.health.targets import target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import Backend
from tests.support.waiting import PATIENCE_SECONDS


@pytest.fixture(scope="module")
def certificate():
    return trustme.CA().issue_cert("shop.test", key_type=trustme.KeyType.RSA)


@pytest.fixture
def context(certificate):
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    certificate.configure_cert(context)
    return context


async def failure(context, **keys) -> str:
    def serve() -> None:  # in a thread, because trio's streams send no alerts
        with suppress(OSError), context.wrap_socket(listener.accept()[0], server_side=True) as client:
            client.recv(1024)
            client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE_SECONDS)
        check = HealthCheck("https", verify=False, **keys)
        target = target_of(check, CheckPolicy(), Backend(*listener.getsockname()), Protocol.TCP)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.to_thread.run_sync, serve)
            return (await attempt(target.check, PATIENCE_SECONDS)).reason


@pytest.mark.trio
@pytest.mark.parametrize("cipher", ["AES128-GCM-SHA256", "ECDHE-RSA-AES128-SHA"])
async def test_a_server_with_only_an_older_cipher_passes(context, cipher) -> None:
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(cipher)
    assert await failure(context) == ""


@pytest.mark.trio
@pytest.mark.parametrize("alert", [ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME, ssl.ALERT_DESCRIPTION_INTERNAL_ERROR])
async def test_a_server_that_wants_a_name_is_recognised(context, alert) -> None:
    context.sni_callback = lambda _socket, name, _context: None if name else alert
    assert (await failure(context)).endswith("set host in the check to the site's name")
    assert await failure(context, host="shop.test") == ""


def mismatch(words: str) -> ssl.SSLError:
    error = ssl.SSLCertVerificationError(1, f"[SSL: CERTIFICATE_VERIFY_FAILED] {words}")
    error.verify_message = words
    return error


@pytest.mark.parametrize(
    ("cause", "asked", "backend_name", "ending"),
    [
        (None, "10.0.0.5", "", "the connection broke"),
        (mismatch("IP address mismatch."), "10.0.0.5", "", "mismatch; set host in the check to a name that it is valid for"),
        (mismatch("IP address mismatch."), "10.0.0.5", "web1.test", '"{name}" in the check to ask for web1.test'),
        (mismatch("certificate has expired"), "10.0.0.5", "", "certificate has expired"),
        (ssl.SSLError(1, "TLSV1_ALERT_UNKNOWN_CA"), "10.0.0.5", "", "(unknown ca); see cert_file and key_file"),
        (ssl.SSLError(1, "ALERT_HANDSHAKE_FAILURE"), "10.0.0.5", "", "wants a name (host), or shares no cipher with us"),
        (ssl.SSLError(1, "ALERT_HANDSHAKE_FAILURE"), "shop.test", "", "a client certificate (cert_file)"),
        (ssl.SSLError(1, "TLSV1_UNRECOGNIZED_NAME"), "fd00::5", "", "set host in the check to the site's name"),
        (ssl.SSLError(1, "TLSV1_ALERT_INTERNAL_ERROR"), "shop.test", "", "TLSV1_ALERT_INTERNAL_ERROR"),
    ],
)
def test_advice_is_given_only_where_it_may_help(cause, asked, backend_name, ending) -> None:
    assert why_broken(cause, asked=asked, key="host", backend_name=backend_name).endswith(ending)
