"""Says why TLS has failed, and which key of the check may cure that."""

import re
import ssl
from typing import Final

from pyminuteman.addresses import parse_address

_ABOUT_OUR_CERTIFICATE: Final = re.compile(r"ALERT_(\w*CERTIFICATE\w*|UNKNOWN_CA)")
"""The alerts of RFC 8446, 6.2. A server sends them only about the client's certificate."""
_WANTS_A_NAME: Final = re.compile(r"UNRECOGNIZED_NAME|INTERNAL_ERROR")
"""RFC 6066, 3 prescribes the first alert for a server without a certificate for the name. Servers in Go send the second."""


def why_broken(cause: BaseException | None, *, asked: str, key: str, backend_name: str) -> str:
    """The reason of a failure. ``asked`` is the name or the address that TLS was given, and ``key`` is where that is set."""
    if not isinstance(cause, ssl.SSLError):
        return str(cause or "the connection broke")
    text, advice = str(cause), name_advice(key, asked, backend_name)
    names_no_site = not advice and _is_address(asked)  # an address is never sent (RFC 6066, 3)
    if names_no_site and "IP address mismatch" in text:
        advice = f"; set {key} in the check to a name that it is valid for"
    if advice and isinstance(cause, ssl.SSLCertVerificationError):
        # Without OpenSSL's codes, so that the advice fits into the reason that other nodes get.
        return f"certificate verify failed: {cause.verify_message.rstrip('.')}{advice}"
    if alert := _ABOUT_OUR_CERTIFICATE.search(text):
        words = alert[1].lower().replace("_", " ")
        return f"the server asks for a client certificate that it trusts ({words}); see cert_file and key_file"
    if "ALERT_HANDSHAKE_FAILURE" in text:
        # TLS 1.2 has no alert of its own for any of these (RFC 5246, 7.4.1.3 and 7.4.6).
        others = f", wants a name ({key}), or shares no cipher with us" if names_no_site else ""
        return f"handshake failure; perhaps the server asks for a client certificate (cert_file){others}{advice}"
    if names_no_site and (alert := _WANTS_A_NAME.search(text)):
        words = alert[0].lower().replace("_", " ")
        return f"the server ended a handshake that named no site ({words}); set {key} in the check to the site's name"
    return text + advice if re.search("UNRECOGNIZED_NAME|ALERT", text) else text


def name_advice(key: str, asked: str, backend_name: str) -> str:
    """How to ask for the backend's own host name, if it has one and the check asks for another."""
    if backend_name in {"", asked}:
        return ""
    return f'; set {key} = "{{name}}" in the check to ask for {backend_name}'


def _is_address(name: str) -> bool:
    try:
        parse_address(name)
    except ValueError:
        return False
    return True
