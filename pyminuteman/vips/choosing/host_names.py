"""Backends as operators call them: by address or by host name. Pure.

Both forms are a ``BackendKey``. One with a host name stands for the addresses that the name has at the moment, behind any VIP.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from pyminuteman._util.strings import abbreviate, parse_digits
from pyminuteman.addresses import PORT_MAX, is_host_name, parse_endpoint
from pyminuteman.vips.model import VIP, BackendKey, canonical_name

_RELEASES_WITHOUT_NAMES: Final = ("0.2.", "0.3.", "0.4.")


def parse_backend(text: str) -> BackendKey:
    """Read ``10.0.0.5:8080``, ``[fd00::5]:8080`` or ``web1:8080``, or raise ValueError."""
    host, _, digits = text.partition(":")
    if is_host_name(host) and ":" not in digits:
        host, port = canonical_name(host), parse_digits(digits, PORT_MAX)
    else:
        host, port = parse_endpoint(text)
    if not port:
        raise ValueError(f"{text!r:.300} has no port; write it as 10.0.0.5:8080, [fd00::5]:8080 or web1:8080")
    return BackendKey(host, port)


def keys_of(called: BackendKey, vips: Iterable[VIP]) -> set[BackendKey]:
    """The addresses and ports that an address or a name stands for."""
    if not is_host_name(called.address):
        return {called}
    return {
        backend.key
        for vip in vips
        for backend in vip.backends
        if backend.name == called.address and backend.port == called.port
    }


def ignored_by(called: BackendKey, releases: Iterable[tuple[str, str | None]]) -> str:
    """The warning if nodes cannot obey a drain or weight of this backend. ``releases`` has each node's name and release."""
    if not is_host_name(called.address):
        return ""
    older = sorted(node for node, release in releases if not release or release.startswith(_RELEASES_WITHOUT_NAMES))
    if not older:
        return ""
    return (
        f"the older release on {abbreviate(older)} cannot obey a drain or weight by name, and uses {called} as before. "
        "Upgrade it, or give the backend's address in place of its name"
    )
