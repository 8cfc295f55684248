"""Destinations: the real servers behind a service. Invalid ones cannot be built.

Pure. As with services, each carries its packed record and is compared by it.
"""

from dataclasses import dataclass, field
from enum import IntEnum, IntFlag
from socket import inet_pton
from typing import Any, Final, Self

from pyminuteman._util.arguments import check_kind
from pyminuteman.addresses import IPV4, IPV6, PORT_MAX, Address, format_address, format_endpoint, parse_address
from pyminuteman.ipvs import records
from pyminuteman.ipvs.errors import InvalidDestinationError
from pyminuteman.ipvs.validation import U32_MAX, check_number

WEIGHT_MAX: Final = 2**31 - 1
"""The kernel keeps weights as signed integers. ipvsadm itself accepts no more than 65535."""
_FIRST_MULTICAST_BYTE: Final = 224


class ForwardingMethod(IntEnum):
    """How packets reach the destination (``IP_VS_CONN_F_FWD_MASK`` in linux/ip_vs.h)."""

    MASQUERADE = 0
    """NAT: the destination may listen on another port; replies must come back through this host."""
    LOCAL = 1
    """This host itself. The kernel detects that; the value appears only if it was set explicitly."""
    TUNNEL = 2
    """Encapsulated (see :class:`Tunnel`); replies go straight to the client."""
    ROUTE = 3
    """Direct routing, "gatewaying": only the link-layer address is changed; the destination must own the VIP."""
    BYPASS = 4
    """Packets go to their original address. The kernel uses this for transparent caches."""


class TunnelType(IntEnum):
    """Encapsulations (``IP_VS_CONN_F_TUNNEL_TYPE_*``)."""

    IPIP = 0
    GUE = 1
    GRE = 2


class TunnelFlags(IntFlag):
    """Checksums of a GUE or GRE tunnel (``IP_VS_TUNNEL_ENCAP_FLAG_*``). ``NONE`` is ``--tun-nocsum``."""

    NONE = 0
    CHECKSUM = 1
    REMOTE_CHECKSUM = 2
    """Remote checksum offload; GUE only."""


CHECKSUM_NAMES: Final = {"none": TunnelFlags.NONE, "sum": TunnelFlags.CHECKSUM, "remote": TunnelFlags.REMOTE_CHECKSUM}
"""The values of ``checksum`` in a table file."""


@dataclass(frozen=True, slots=True)
class Tunnel:
    """How a TUNNEL destination is encapsulated (ipvsadm ``--tun-type`` and related options).

    Raises:
        InvalidDestinationError: The port or flags do not fit the type.
    """

    type: TunnelType = TunnelType.IPIP
    port: int = 0
    """UDP port of the tunnel's far end, 1 to 65535. Required for GUE; 0 for the other types."""
    flags: TunnelFlags = TunnelFlags.NONE
    """GUE: any; GRE: CHECKSUM; IPIP: none."""

    def __post_init__(self) -> None:
        try:
            kind, flags = TunnelType(self.type), TunnelFlags(self.flags)
            check_number("tunnel port", self.port, 0, PORT_MAX)
            if (kind == TunnelType.GUE) != (self.port > 0):
                raise ValueError("a GUE tunnel needs a port, and no other tunnel has one")
            allowed = {TunnelType.IPIP: 0, TunnelType.GUE: 3, TunnelType.GRE: 1}[kind]
            if flags & ~allowed or flags == TunnelFlags.CHECKSUM | TunnelFlags.REMOTE_CHECKSUM:
                raise ValueError(f"{kind.name} tunnel: checksum flags {flags!r} are not supported")
        except ValueError as error:
            raise InvalidDestinationError(str(error)) from None


_NO_ENCAPSULATION: Final = (TunnelType.IPIP, 0, TunnelFlags.NONE)
_pack_plain: Final = records.PLAIN_DESTINATION.pack


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Destination(records.Packed):
    """A real server behind a service. Equality covers all fields; the first 20 bytes of ``packed`` are its key.

    Raises:
        InvalidDestinationError: An address that is not unicast, a number out of its range, an upper threshold below the
            lower one, a tunnel without the TUNNEL method.
    """

    address: str
    port: int
    """0 to 65535. Only MASQUERADE can reach another port than the service's."""
    weight: int = 1
    """Relative share, 0 to :data:`WEIGHT_MAX`; 0 means no new connections. With ``dh`` it also cuts existing ones
    (docs/internals/reconcile.md)."""
    forward: ForwardingMethod = ForwardingMethod.MASQUERADE
    upper_threshold: int = 0
    """With this many connections, it gets no new ones; 0 means no limit.

    Newer kernels (such as Linux 6.1.192) refuse values above 2147483647.
    """
    lower_threshold: int = 0
    """Below this many connections, it gets new ones again; 0 means three quarters of the upper threshold."""
    tunnel: Tunnel | None = None
    """None is plain IPIP when ``forward`` is TUNNEL."""
    packed: bytes = field(init=False)
    """The record: 40 bytes."""

    def __init__(  # noqa: PLR0917 - as many as there are fields
        self,
        address: Address,
        port: int,
        weight: int = 1,
        forward: ForwardingMethod = ForwardingMethod.MASQUERADE,
        upper_threshold: int = 0,
        lower_threshold: int = 0,
        tunnel: Tunnel | None = None,
    ) -> None:
        _set_address(self, address)
        _set_port(self, port)
        _set_weight(self, weight)
        _set_forward(self, forward)
        _set_upper_threshold(self, upper_threshold)
        _set_lower_threshold(self, lower_threshold)
        _set_tunnel(self, tunnel)
        # The usual destination, masqueraded IPv4 without thresholds, is packed here.
        # All else, and every error, is left to __post_init__.
        if (
            type(self) is Destination
            and type(address) is str
            and type(port) is type(weight) is type(upper_threshold) is type(lower_threshold) is int
            and 0 <= port <= PORT_MAX
            and 0 <= weight <= WEIGHT_MAX
            and forward is ForwardingMethod.MASQUERADE
            and not (upper_threshold or lower_threshold)
            and tunnel is None
            and ":" not in address
        ):
            try:
                raw = inet_pton(IPV4, address)
            except OSError, ValueError:
                pass
            else:
                if 0 < raw[0] < _FIRST_MULTICAST_BYTE:
                    _set_packed(self, _pack_plain(IPV4, raw, port >> 8, port & 0xFF, weight))
                    return
        self.__post_init__()

    def __post_init__(self) -> None:
        try:
            family, address = parse_address(self.address)
            if family == IPV6 or not isinstance(self.address, str):
                object.__setattr__(self, "address", format_address(address))
            if not _is_unicast(address):
                raise ValueError(f"{self.address} is not a unicast address")
            check_number("port", self.port, 0, PORT_MAX)
            check_number("weight", self.weight, 0, WEIGHT_MAX)
            check_number("upper threshold", self.upper_threshold, 0, U32_MAX)
            check_number("lower threshold", self.lower_threshold, 0, U32_MAX)
            if self.lower_threshold > self.upper_threshold:
                raise ValueError(f"lower threshold {self.lower_threshold} is above the upper one, {self.upper_threshold}")
            forward = self.forward if type(self.forward) is ForwardingMethod else ForwardingMethod(self.forward)
            tunnel = self.tunnel
            if tunnel is not None:
                check_kind("tunnel", tunnel, Tunnel, "a Tunnel, such as Tunnel(TunnelType.GUE, 6080)")
            if forward is ForwardingMethod.TUNNEL:
                tunnel = tunnel or Tunnel()
                encapsulation = (tunnel.type, tunnel.port, tunnel.flags)
            elif tunnel is not None:
                raise ValueError(f"a tunnel goes with the TUNNEL method, not {forward.name}")
            else:
                encapsulation = _NO_ENCAPSULATION
        except (TypeError, ValueError) as error:
            shown = f"{self.address!s:.60}"
            msg = str(error) if shown in str(error) else f"{shown}: {error}"
            raise InvalidDestinationError(msg) from None
        object.__setattr__(self, "forward", forward)
        object.__setattr__(self, "tunnel", tunnel)
        packed = records.DESTINATION.pack(
            family,
            address,
            self.port.to_bytes(2, "big"),
            self.weight,
            self.upper_threshold,
            self.lower_threshold,
            forward,
            *encapsulation,
        )
        object.__setattr__(self, "packed", packed)

    @classmethod
    def from_packed(cls, packed: bytes) -> Self:
        """Unpack a record from the kernel, without validation."""
        family, address, port, weight, upper, lower, forward, kind, tunnel_port, flags = records.DESTINATION.unpack(packed)
        self = cls.__new__(cls)
        object.__setattr__(self, "address", format_address(address[: 4 if family == IPV4 else 16]))
        object.__setattr__(self, "port", int.from_bytes(port, "big"))
        object.__setattr__(self, "weight", weight)
        method = ForwardingMethod._value2member_map_.get(forward, forward)
        object.__setattr__(self, "forward", method)
        object.__setattr__(self, "upper_threshold", upper)
        object.__setattr__(self, "lower_threshold", lower)
        tunnel = None
        if method == ForwardingMethod.TUNNEL:
            tunnel = Tunnel.__new__(Tunnel)
            object.__setattr__(tunnel, "type", TunnelType(kind) if kind in TunnelType._value2member_map_ else kind)
            object.__setattr__(tunnel, "port", tunnel_port)
            object.__setattr__(tunnel, "flags", TunnelFlags(flags))
        object.__setattr__(self, "tunnel", tunnel)
        object.__setattr__(self, "packed", packed)
        return self

    @property
    def family(self) -> int:
        """``AF_INET`` or ``AF_INET6``."""
        return self.packed[0]

    @property
    def key(self) -> bytes:
        """The destination's identity within its service: packed family, address and port."""
        return self.packed[: records.DESTINATION_KEY_SIZE]

    def __str__(self) -> str:
        """``10.0.0.5:8080``."""
        return format_endpoint(self.address, self.port)

    def to_dict(self) -> dict[str, Any]:
        """Plain data with the keys of a table file. Unset settings are None."""
        return {
            "address": self.address,
            "port": self.port,
            "weight": self.weight,
            "forward": _name_of(ForwardingMethod, self.forward),
            "upper_threshold": self.upper_threshold,
            "lower_threshold": self.lower_threshold,
            "tunnel": _plain_tunnel(self.tunnel) if self.tunnel else None,
        }

    def __repr__(self) -> str:
        words = [f"{self} weight {self.weight} {_name_of(ForwardingMethod, self.forward)}"]
        if self.tunnel and self.tunnel.type != TunnelType.IPIP:
            words += [f"{name} {value}" for name, value in _plain_tunnel(self.tunnel).items() if value]
        if self.upper_threshold:
            words.append(f"upper threshold {self.upper_threshold}")
        if self.lower_threshold:
            words.append(f"lower threshold {self.lower_threshold}")
        return f"<Destination {' '.join(words)}>"


# The class is frozen. Its slots' own setters take half the time of object.__setattr__, which looks the name up each time.
_set_address: Final = vars(Destination)["address"].__set__
_set_port: Final = vars(Destination)["port"].__set__
_set_weight: Final = vars(Destination)["weight"].__set__
_set_forward: Final = vars(Destination)["forward"].__set__
_set_upper_threshold: Final = vars(Destination)["upper_threshold"].__set__
_set_lower_threshold: Final = vars(Destination)["lower_threshold"].__set__
_set_tunnel: Final = vars(Destination)["tunnel"].__set__
_set_packed: Final = vars(Destination)["packed"].__set__


def _name_of(kind: type[IntEnum], value: int) -> str | int:
    """The name of an enum's member. A newer kernel may have a value without one."""
    return kind(value).name.lower() if value in kind._value2member_map_ else value


def _plain_tunnel(tunnel: Tunnel) -> dict[str, Any]:
    checksum = next((name for name, flags in CHECKSUM_NAMES.items() if flags == tunnel.flags), "none")
    return {"type": _name_of(TunnelType, tunnel.type), "port": tunnel.port or None, "checksum": checksum}


def _is_unicast(address: bytes) -> bool:
    """Whether IPVS accepts it. Measured: it refuses 0.0.0.0, 224/4, 255.255.255.255, ``::``, IPv6 multicast and link-local."""
    if len(address) == 4:  # noqa: PLR2004 - the size of an IPv4 address
        return any(address) and not _FIRST_MULTICAST_BYTE <= address[0] < 240 and address != b"\xff" * 4  # noqa: PLR2004
    link_local = address[0] == 0xFE and address[1] & 0xC0 == 0x80  # noqa: PLR2004 - fe80::/10
    return any(address) and address[0] != 0xFF and not link_local  # noqa: PLR2004
