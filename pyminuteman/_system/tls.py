"""How this package's clients verify servers."""

import ssl


def verifying_context(ca_file: str | None, *, insecure: bool = False) -> ssl.SSLContext:
    """A client's context that trusts the authorities in a file, or else the system's.

    Raises:
        OSError: The file cannot be read, or holds no certificate.
    """
    context = ssl.create_default_context(cafile=ca_file)
    # These are curl's rules (lib/vtls/openssl.c): an intermediate authority may be the trust anchor, and the strict checks of
    # RFC 5280 are off. Python's default has them on.
    context.verify_flags = (context.verify_flags | ssl.VERIFY_X509_PARTIAL_CHAIN) & ~ssl.VERIFY_X509_STRICT
    if insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def load_certificate(context: ssl.SSLContext, certificate_file: str, key_file: str) -> None:
    """Let a client show a certificate. Without ``key_file``, the key is in the certificate's file.

    Raises:
        OSError: A file cannot be read, or the key does not fit, or it has a password.
    """
    # Without an explicit password OpenSSL would prompt on the terminal and block.
    context.load_cert_chain(certificate_file, key_file or None, password=b"")
    context.post_handshake_auth = True  # with TLS 1.3, a server may ask only once it has seen the path (RFC 8446, 4.6.2)
