"""IP addresses, endpoints and node ids: parse, print, order.

Pure. :mod:`ipaddress` objects are accepted wherever a string is. Strings are parsed by ``inet_pton``, which opens no socket and
is eight times faster: that matters with 100,000 destinations.
"""

import re
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from socket import AF_INET, AF_INET6, inet_ntop, inet_pton
from typing import Final, NamedTuple, Self

from pyminuteman._util.strings import parse_digits

IPV4: Final = int(AF_INET)
IPV6: Final = int(AF_INET6)
WILDCARDS: Final = ("0.0.0.0", "::")  # noqa: S104 - compared with, not bound
"""The address that means every address: of IPv4, of IPv6."""
PORT_MAX: Final = 65535
GOSSIP_PORT: Final = 61420

Address = str | IPv4Address | IPv6Address
Network = str | IPv4Network | IPv6Network | IPv4Address | IPv6Address
"""A network; a bare address is a single-address network."""

_PACKED_ENDPOINT_SIZES: Final = (6, 18)


def parse_address(text: Address) -> tuple[int, bytes]:
    """Return the family (:data:`IPV4` or :data:`IPV6`) and the 4 or 16 bytes of an address.

    Raises:
        ValueError: Not an IP address. Names, scope ids and short forms such as ``10.1`` are rejected.
    """
    if not isinstance(text, str):
        text = _text_of(text, "an IP address", IPv4Address, IPv6Address)
    family = IPV6 if ":" in text else IPV4
    try:
        return family, inet_pton(family, text)
    except OSError, ValueError, TypeError:
        raise ValueError(f"{text!r:.80} is not an IP address") from None


def _text_of(value: object, what: str, *kinds: type) -> str:
    if not isinstance(value, kinds):
        names = ", ".join(kind.__name__ for kind in kinds)
        msg = f"{value!r:.80} is not {what}: expected a string, or one of {names}"
        raise ValueError(msg)  # noqa: TRY004 - same error as for an invalid string
    return str(value)


def canonical_address(address: Address) -> str:
    """Return the canonical form of an address (RFC 5952 for IPv6).

    Raises:
        ValueError: Not an IP address.
    """
    if type(address) is str and ":" not in address:  # the usual case, without a further call
        try:
            return _shared_address(IPV4, inet_pton(IPV4, address))
        except OSError, ValueError:
            pass  # the parser words the error
    return _shared_address(*parse_address(address))


def address_family(address: str) -> int:
    """:data:`IPV4` or :data:`IPV6`, for an address that is known to be valid. It is far cheaper than parsing."""
    return IPV6 if ":" in address else IPV4


def format_address(packed: bytes) -> str:
    """Print 4 or 16 bytes as an address, IPv6 in the short form of RFC 5952."""
    return inet_ntop(IPV4 if len(packed) == 4 else IPV6, packed)  # noqa: PLR2004 - the size of an IPv4 address


_shared_address: Final = lru_cache(maxsize=1024)(inet_ntop)
"""Cached, so that the backends of a host share one string for its address."""


def format_endpoint(address: str, port: int) -> str:
    """Join an address and a port: ``10.0.0.1:80`` or ``[fd00::1]:80``."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def parse_endpoint(text: str) -> tuple[str, int | None]:
    """Split ``10.0.0.1:80``, ``[fd00::1]:80``, or either without the port (then None).

    Raises:
        ValueError: The address or port is invalid, or an IPv6 address with a port lacks brackets.
    """
    address, port = text, ""
    if text.startswith("["):
        address, closed, port = text[1:].partition("]")
        if not closed or (port and not port.startswith(":")):
            raise ValueError(f"{text!r:.80}: expected [IPV6]:PORT")
        port = port[1:] if port else ""
        if ":" not in address:
            raise ValueError(f"{text!r:.80}: only an IPv6 address goes in brackets")
        bare = text.endswith("]")
    elif text.count(":") == 1:
        address, _, port = text.partition(":")
        bare = False
    else:
        bare = True
    family, packed = parse_address(address)
    canonical = inet_ntop(family, packed)
    if bare:
        return canonical, None
    number = parse_digits(port, PORT_MAX)
    if number is None:
        raise ValueError(f"{text!r:.80}: {port!r:.40} is not a port (0 to {PORT_MAX})")
    return canonical, number


def parse_network(text: Network) -> tuple[int, int, int]:
    """Return the family, the network's bits as an integer, and the prefix length of ``198.18.0.0/15``.

    An address without ``/`` is the network of that one address.

    Raises:
        ValueError: Not a network, or host bits are set (``10.0.0.1/8`` is usually a typo).
    """
    if not isinstance(text, str):
        text = _text_of(text, "a network", IPv4Network, IPv6Network, IPv4Address, IPv6Address)
    address, slash, length = text.partition("/")
    family, packed = parse_address(address)
    bits = len(packed) * 8
    prefix = parse_digits(length, bits) if slash else bits
    if prefix is None:
        raise ValueError(f"{text!r:.80}: the prefix length is a number from 0 to {bits}")
    value = int.from_bytes(packed, "big")
    if value & ((1 << (bits - prefix)) - 1):
        raise ValueError(f"{text!r:.80} has bits set beyond its prefix of {prefix}")
    return family, value >> (bits - prefix), prefix


class _Endpoint(NamedTuple):
    address: str
    port: int


class Endpoint(_Endpoint):
    """An IP address in its canonical text, and a UDP or TCP port (0 to 65535).

    Raises:
        ValueError: The port is invalid, or the address has the wrong type. Only :meth:`parse` validates address strings.
    """

    __slots__ = ()

    def __new__(cls, address: Address, port: int) -> Self:
        if not isinstance(port, int) or not 0 <= port <= PORT_MAX:
            raise ValueError(f"{port!r} is not a port (0 to {PORT_MAX})")
        return super().__new__(cls, address if isinstance(address, str) else canonical_address(address), port)

    @classmethod
    def parse(cls, text: str, *, default_port: int | None = None) -> Self:
        """Read ``10.0.0.1:61420`` or ``[fd00::1]:61420``; without a port, ``default_port`` is taken.

        Raises:
            ValueError: Not an endpoint, or the port is missing and there is no default.
        """
        address, port = parse_endpoint(text)
        if port is None:
            port = default_port
        if port is None:
            raise ValueError(f"{text!r:.80}: expected ADDRESS:PORT")
        return cls(address, port)

    @property
    def packed(self) -> bytes:
        """The 4 or 16 bytes of the address and 2 of the port, in network order: 6 or 18 bytes, as sent to peers."""
        return parse_address(self.address)[1] + self.port.to_bytes(2, "big")

    @classmethod
    def unpack(cls, packed: bytes) -> Self:
        """The inverse of :attr:`packed`.

        Raises:
            ValueError: Neither 6 nor 18 bytes.
        """
        if len(packed) not in _PACKED_ENDPOINT_SIZES:
            raise ValueError(f"an endpoint is packed in 6 or 18 bytes, not {len(packed)}")
        return cls._make((format_address(packed[:-2]), int.from_bytes(packed[-2:], "big")))

    def __str__(self) -> str:
        return format_endpoint(self.address, self.port)


_LABEL: Final = "[a-z0-9_][a-z0-9_-]{0,62}"
_NAME: Final = re.compile(rf"(?=.{{1,253}}:)((?:{_LABEL}\.)*(?=[0-9_-]*[a-z]){_LABEL})\.?:([0-9]{{1,5}})", re.ASCII)
"""The last label must contain a letter (RFC 1123, section 2.1): 198.18.0.256 is a typo, not a name."""


_LIKE_IPV4: Final = re.compile(r"(?:[0-9]+\.){3}[^.]*|(?:.*\.)?0x[0-9a-f]+")
"""A mistyped address such as ``10.0.0.l``, or a number that the resolver would take for one: see inet_aton(3)."""


def is_host_name(text: str) -> bool:
    """Whether a text is a host name. A mistyped address is none."""
    text = text.lower()
    if _LIKE_IPV4.fullmatch(text):
        return False
    return _NAME.fullmatch(f"{text}:1") is not None


class HostPort(NamedTuple):
    """An unresolved DNS name and a port."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str, *, default_port: int | None = None) -> Self:
        """Read ``gossip.example:61420``; without a port, ``default_port`` is taken.

        Raises:
            ValueError: Not NAME:PORT.
        """
        whole = text if ":" in text or default_port is None else f"{text}:{default_port}"
        match = _NAME.fullmatch(whole.lower())
        if match is None or not 0 < int(match[2]) <= PORT_MAX:  # nothing can be sent to port 0
            raise ValueError(f"{text!r:.80} is not NAME:PORT")
        return cls(match[1], int(match[2]))

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


Contact = Endpoint | HostPort
"""A peer's address or DNS name, with its port."""


def parse_contact(text: str, *, default_port: int) -> Contact:
    """Read ``10.0.0.1:61420``, ``gossip.example:61420``, or either without the port.

    Raises:
        ValueError: It is neither.
    """
    try:
        return Endpoint.parse(text, default_port=default_port)
    except ValueError:
        return HostPort.parse(text, default_port=default_port)


class NodeId(bytes):
    """A node's identity for the lifetime of its state: 16 random bytes. Ordered, and printed in hexadecimal.

    A subclass of bytes, because tables of thousands of nodes are keyed by it.

    Raises:
        ValueError: The value does not have 16 bytes.
    """

    __slots__ = ()

    SIZE: Final = 16

    def __new__(cls, value: bytes) -> Self:
        if len(value) != cls.SIZE:
            raise ValueError(f"a node id has {cls.SIZE} bytes, not {len(value)}")
        return super().__new__(cls, value)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse 32 hexadecimal digits, or raise ValueError."""
        try:
            return cls(bytes.fromhex(text))
        except ValueError:
            raise ValueError(f"{text!r:.80} is not a node id (32 hexadecimal digits)") from None

    @property
    def short(self) -> str:
        """The first eight digits: enough for a person to tell the nodes of one cluster apart."""
        return self[:4].hex()

    def __str__(self) -> str:
        return self.hex()

    def __repr__(self) -> str:
        return f"NodeId({self.short})"
