"""The entries of ``host.ports``. Pure."""

from contextlib import suppress
from typing import NamedTuple, Self

from pyminuteman._util.strings import parse_digits
from pyminuteman.addresses import PORT_MAX, is_host_name, parse_endpoint
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import InvalidVIPError, VIPKey


class PortEntry(NamedTuple):
    """A port of this host, and the VIP that it leads to. An empty ``address`` stands for the node's own."""

    address: str
    port: int
    vip: VIPKey

    @classmethod
    def parse(cls, place: str, target: str) -> Self:
        """Read a key of the table, and its value. Raises ValueError."""
        if place.startswith(("*", ":")) and place.count(":") <= 1:
            raise ValueError("a port cannot be opened at all addresses. Name one, or write only the port for the node's own")
        address, port = parse_endpoint(place) if ":" in place else ("", parse_digits(place, PORT_MAX))
        if not port:
            raise ValueError(f'expected one port from 1 to {PORT_MAX}, as in "80", "10.0.0.1:80" or "[fd00::1]:80"')
        vip = _parse_vip(target)
        if vip.protocol is Protocol.SCTP:
            raise ValueError("a port can lead only to a VIP of TCP or UDP")
        return cls(address, port, vip)


def _parse_vip(text: str) -> VIPKey:
    with suppress(InvalidVIPError):
        return VIPKey.parse(text)
    try:
        example = str(VIPKey.parse(_respelt(text)))
    except InvalidVIPError:
        example = "tcp://198.18.0.1:80 or tcp://web@docker:80"
    raise ValueError(f"{text!r:.80} is not a VIP. Write it as 'minuteman vips list' does, such as {example}")


def _respelt(text: str) -> str:
    """What may be meant by a VIP that lacks its protocol or its framework, or is written as its DNS name."""
    scheme, _, place = text.strip().rpartition("://")
    host, _, port = place.rpartition(":")
    if is_host_name(host):
        label, framework, *_ = *host.split("."), "docker"
        host = f"{label}@{framework}"
    protocol = "udp" if scheme.lower() == "udp" else "tcp"
    return f"{protocol}://{host}:{port}"
