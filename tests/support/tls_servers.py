"""Runs a real server for a check to ask, and issues its certificates."""

import ssl
import subprocess
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


def issue(name, authority=None):
    """A key and its certificate. Without an authority, it is one."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    issuer = authority[1].subject if authority else subject
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
    use = x509.SubjectAlternativeName([x509.DNSName(name)]) if authority else x509.BasicConstraints(ca=True, path_length=None)
    return key, builder.add_extension(use, critical=False).sign(authority[0] if authority else key, hashes.SHA256())


@pytest.fixture
def tls(tmp_path):
    """A server's context for ``db.test``, whose authority is in ``ca.pem``. ``asked`` has the names that clients sent."""
    pem, authority = serialization.Encoding.PEM, issue("our authority")
    key, certificate = issue("db.test", authority)
    (tmp_path / "ca.pem").write_bytes(authority[1].public_bytes(pem))
    secret = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (tmp_path / "server.pem").write_bytes(secret + certificate.public_bytes(pem))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    context.asked = []
    context.sni_callback = lambda _socket, name, _context: context.asked.append(name)
    return context


@contextmanager
def running(*command, log):
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()
