"""Virtual services: what clients connect to. Invalid ones cannot be built.

Pure, and independent of netlink. Every object carries its packed record (:mod:`pyminuteman.ipvs.records`), built once at
validation. Comparing, hashing, sorting and sending to the kernel all use those bytes.
"""

from dataclasses import dataclass, field
from enum import IntEnum, IntFlag
from typing import TYPE_CHECKING, Any, Final, Self

from pyminuteman._util.arguments import check_kind
from pyminuteman._util.strings import parse_digits
from pyminuteman.addresses import IPV4, IPV6, PORT_MAX, Address, format_address, format_endpoint, parse_address
from pyminuteman.ipvs import records
from pyminuteman.ipvs.errors import InvalidServiceError
from pyminuteman.ipvs.validation import U32_MAX, check_number

_NAME_MAX: Final = 15  # IP_VS_SCHEDNAME_MAXLEN and IP_VS_PENAME_MAXLEN are 16, with the terminating zero
_PERSISTENT: Final = 1  # IP_VS_SVC_F_PERSISTENT
_HOST_MASK: Final = {IPV4: b"\xff\xff\xff\xff", IPV6: b"\0\0\0\x80"}


class Protocol(IntEnum):
    """Transport protocols that IPVS balances, by their IP protocol numbers."""

    TCP = 6
    UDP = 17
    SCTP = 132


class ServiceFlags(IntFlag):
    """Service flags other than persistence (``IP_VS_SVC_F_*``). Each scheduler defines its own flags."""

    NONE = 0
    ONE_PACKET = 4
    """Schedule each UDP datagram by itself (ipvsadm ``--ops``)."""
    SCHEDULER_1 = 8
    SCHEDULER_2 = 16
    SCHEDULER_3 = 32
    SH_FALLBACK = 8
    """sh, mh: try another destination when the chosen one takes no connections. IPVSTable sets it while any has weight 0."""
    SH_PORT = 16
    """sh, mh: hash the source port as well."""
    MH_FALLBACK = 8
    MH_PORT = 16


# Plain integers, because arithmetic on an IntFlag takes longer than all the rest of building a service.
_ONE_PACKET: Final = int(ServiceFlags.ONE_PACKET)
_KNOWN_FLAGS: Final = int(
    ServiceFlags.ONE_PACKET | ServiceFlags.SCHEDULER_1 | ServiceFlags.SCHEDULER_2 | ServiceFlags.SCHEDULER_3
)


def flags_of(scheduler: str) -> dict[str, ServiceFlags]:
    """The flags that a service of that scheduler may have, by name."""
    first, second = ("flag-1", "flag-2")
    if scheduler in {"sh", "mh"}:
        first, second = f"{scheduler}-fallback", f"{scheduler}-port"
    return {
        "ops": ServiceFlags.ONE_PACKET,
        first: ServiceFlags.SCHEDULER_1,
        second: ServiceFlags.SCHEDULER_2,
        "flag-3": ServiceFlags.SCHEDULER_3,
    }


def flag_names(scheduler: str, flags: ServiceFlags) -> list[str]:
    """The names of all set flags, such as ``["ops", "mh-port"]``. ipvsadm's listing omits ``flag-3`` of ``sh`` and ``mh``."""
    return [name for name, flag in flags_of(scheduler).items() if flags & flag]


def _check_name(what: str, name: str) -> bytes:
    if not (isinstance(name, str) and 0 < len(name) <= _NAME_MAX and name.isascii() and name.isprintable() and " " not in name):
        raise ValueError(f"{what} {name!r:.80} is not a name of 1 to {_NAME_MAX} letters")
    return name.encode()


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class ServiceKey(records.Packed):
    """The identity of a virtual service: protocol, address and port; or a firewall mark and a family.

    Build it with :meth:`tcp`, :meth:`udp`, :meth:`sctp` or :meth:`fwmark`. Orders as ``ipvsadm`` lists: IPv4 before IPv6,
    TCP, UDP, SCTP, then address and port; firewall marks last.

    Raises:
        InvalidServiceError: The address is invalid, or a number is out of its range.
    """

    protocol: Protocol | None
    """None for a firewall mark."""
    address: str
    """In canonical form; empty for a firewall mark."""
    port: int
    """0 to 65535; 0 stands for every port, and needs persistence."""
    mark: int = 0
    """Firewall mark, 1 to 2**32 - 1; 0 when the key is an address."""
    family: int = IPV4
    """``AF_INET`` or ``AF_INET6``. Derived from the address; pass it for a firewall mark."""
    packed: bytes = field(init=False)
    """24 bytes that order and compare as the key does."""

    if TYPE_CHECKING:  # the constructor accepts wider types than the fields

        def __init__(
            self, protocol: Protocol | None, address: Address, port: int, mark: int = 0, family: int = IPV4
        ) -> None: ...

    def __post_init__(self) -> None:
        try:
            if self.mark or self.protocol is None:
                check_number("firewall mark", self.mark, 1, U32_MAX)
                if self.protocol is not None or self.address or self.port or self.family not in _HOST_MASK:
                    raise ValueError("a firewall mark takes no protocol, address or port, and a family of AF_INET or AF_INET6")
                packed = records.SERVICE_KEY.pack(1, self.family, 0, self.mark.to_bytes(4, "big"), b"")
            else:
                protocol = self.protocol if type(self.protocol) is Protocol else Protocol(self.protocol)
                family, address = parse_address(self.address)
                check_number("port", self.port, 0, PORT_MAX)
                packed = records.SERVICE_KEY.pack(0, family, protocol, address, self.port.to_bytes(2, "big"))
                object.__setattr__(self, "protocol", protocol)
                if family == IPV6 or type(self.address) is not str:  # a valid IPv4 string is canonical already
                    object.__setattr__(self, "address", format_address(address))
                object.__setattr__(self, "family", family)
        except ValueError as error:
            raise InvalidServiceError(str(error)) from None
        object.__setattr__(self, "packed", packed)

    @classmethod
    def tcp(cls, address: Address, port: int) -> Self:
        return cls(Protocol.TCP, address, port)

    @classmethod
    def udp(cls, address: Address, port: int) -> Self:
        return cls(Protocol.UDP, address, port)

    @classmethod
    def sctp(cls, address: Address, port: int) -> Self:
        return cls(Protocol.SCTP, address, port)

    @classmethod
    def fwmark(cls, mark: int, family: int = IPV4) -> Self:
        """The key for packets of one family that carry this firewall mark."""
        return cls(None, "", 0, mark, family)

    @classmethod
    def from_packed(cls, packed: bytes) -> Self:
        """Unpack the first 24 bytes of a record from the kernel, without validation."""
        by_mark, family, protocol, address, port = records.SERVICE_KEY.unpack_from(packed)
        self = cls.__new__(cls)
        known = Protocol._value2member_map_.get(protocol, protocol)
        object.__setattr__(self, "protocol", None if by_mark else known)
        object.__setattr__(self, "address", "" if by_mark else format_address(address[: 4 if family == IPV4 else 16]))
        object.__setattr__(self, "port", int.from_bytes(port, "big"))
        object.__setattr__(self, "mark", int.from_bytes(address[:4], "big") if by_mark else 0)
        object.__setattr__(self, "family", family)
        object.__setattr__(self, "packed", bytes(packed[: records.SERVICE_KEY_SIZE]))
        return self

    def __str__(self) -> str:
        """``tcp 198.18.0.1:80``, ``fwmark 7``, ``fwmark 8 (ipv6)``."""
        if self.mark:
            return f"fwmark {self.mark}" + (" (ipv6)" if self.family == IPV6 else "")
        name = self.protocol.name.lower() if isinstance(self.protocol, Protocol) else f"protocol {self.protocol}"
        return f"{name} {format_endpoint(self.address, self.port)}"

    def __repr__(self) -> str:
        return f"<ServiceKey {self}>"


@dataclass(frozen=True, slots=True)
class Persistence:
    """Session affinity: a client's connections go to the same destination for a while (ipvsadm ``-p``, ``-M``)."""

    timeout_seconds: int = 360
    """How long the template outlives the last connection: 1 to 2678400 (31 days); ipvsadm's own default is 360."""
    netmask: str = ""
    """Clients that count as one. IPv4: a mask (``255.255.255.0``) or a prefix length; IPv6: a prefix length, 1 to 128.
    If empty, each address is a separate client. A service stores it in the form that ipvsadm prints."""


def plain_persistence(persistence: Persistence | None) -> dict[str, Any] | None:
    """The value of ``persistence`` in files."""
    return {"timeout": persistence.timeout_seconds, "netmask": persistence.netmask or None} if persistence else None


_PERSISTENCE_MAX: Final = 31 * 86400
"""ipvsadm's MAX_TIMEOUT. Not far beyond it the kernel's own jiffies would overflow."""


def _pack_netmask(family: int, netmask: str) -> bytes:
    """Pack a mask for IPv4, or a prefix length for IPv6."""
    if not netmask:
        return _HOST_MASK[family]
    text = netmask.removeprefix("/")
    bits = 32 if family == IPV4 else 128
    length = parse_digits(text, bits)
    if length is not None and (length or family == IPV4):
        return ((0xFFFFFFFF << (32 - length)) & 0xFFFFFFFF if family == IPV4 else length).to_bytes(4, "big")
    if family == IPV4 and "." in text:
        return parse_address(text)[1]
    msg = f"persistence netmask {netmask!r:.80}: expected " + (
        "a mask or 0 to 32" if family == IPV4 else "a prefix length, 1 to 128"
    )
    raise ValueError(msg)


def _format_netmask(family: int, packed: bytes) -> str:
    if packed == _HOST_MASK[family]:
        return ""
    return format_address(packed) if family == IPV4 else str(int.from_bytes(packed, "big"))


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Service(records.Packed):
    """A virtual service and its configuration. Equality covers all fields; its identity is ``key``.

    Raises:
        InvalidServiceError: A name, number or combination that the kernel (or every ipvsadm) refuses: port 0 without
            persistence, one-packet scheduling of anything but UDP or a mark, an IPv6 netmask without a prefix length.
    """

    key: ServiceKey
    scheduler: str = "wlc"
    """Any that the kernel has: rr wrr lc wlc lblc lblcr dh sh sed nq fo ovf mh twos, or a module of your own."""
    flags: ServiceFlags = ServiceFlags.NONE
    persistence: Persistence | None = None
    persistence_engine: str = ""
    """``sip`` is the one the kernel ships; empty for none."""
    packed: bytes = field(init=False)
    """The record: 68 bytes, beginning with the key's 24."""

    def __post_init__(self) -> None:
        key, persistence = self.key, self.persistence
        try:
            check_kind("key", key, ServiceKey, "a ServiceKey (Service.tcp(address, port) makes the whole service)")
            scheduler = _check_name("scheduler", self.scheduler)
            engine = _check_name("persistence engine", self.persistence_engine) if self.persistence_engine else b""
            check_kind("flags", self.flags, int, "ServiceFlags, such as ServiceFlags.SH_FALLBACK")
            flags = int(self.flags)
            if flags & ~_KNOWN_FLAGS:
                raise ValueError(f"flags {flags:#x} are not all known; to set persistence, use the persistence argument")
            timeout, netmask = 0, _HOST_MASK[key.family]
            if persistence is not None:
                check_kind("persistence", persistence, Persistence, "a Persistence, such as Persistence(timeout_seconds=360)")
                check_kind("persistence netmask", persistence.netmask, str, 'a string, such as "255.255.255.0" or "24"')
                check_number("persistence timeout", persistence.timeout_seconds, 1, _PERSISTENCE_MAX)
                timeout, netmask = persistence.timeout_seconds, _pack_netmask(key.family, persistence.netmask)
                canonical = Persistence(timeout, _format_netmask(key.family, netmask))
                object.__setattr__(self, "persistence", canonical)
                flags |= _PERSISTENT
            elif not key.mark and key.port == 0:
                raise ValueError("port 0 (every port) needs persistence")
            if flags & _ONE_PACKET and key.protocol not in {Protocol.UDP, None}:
                raise ValueError("one-packet scheduling is for UDP services and firewall marks")
        except (TypeError, ValueError) as error:
            raise InvalidServiceError(f"{key}: {error}") from None
        if type(self.flags) is not ServiceFlags:
            object.__setattr__(self, "flags", ServiceFlags(self.flags))
        object.__setattr__(self, "packed", records.SERVICE.pack(key.packed, scheduler, engine, flags, timeout, netmask))

    @classmethod
    def tcp(
        cls,
        address: Address,
        port: int,
        *,
        scheduler: str = "wlc",
        flags: ServiceFlags = ServiceFlags.NONE,
        persistence: Persistence | None = None,
    ) -> Self:
        return cls(ServiceKey.tcp(address, port), scheduler, flags, persistence)

    @classmethod
    def udp(
        cls,
        address: Address,
        port: int,
        *,
        scheduler: str = "wlc",
        flags: ServiceFlags = ServiceFlags.NONE,
        persistence: Persistence | None = None,
        persistence_engine: str = "",
    ) -> Self:
        return cls(ServiceKey.udp(address, port), scheduler, flags, persistence, persistence_engine)

    @classmethod
    def sctp(
        cls,
        address: Address,
        port: int,
        *,
        scheduler: str = "wlc",
        flags: ServiceFlags = ServiceFlags.NONE,
        persistence: Persistence | None = None,
    ) -> Self:
        return cls(ServiceKey.sctp(address, port), scheduler, flags, persistence)

    @classmethod
    def fwmark(
        cls,
        mark: int,
        *,
        family: int = IPV4,
        scheduler: str = "wlc",
        flags: ServiceFlags = ServiceFlags.NONE,
        persistence: Persistence | None = None,
    ) -> Self:
        """A service for packets that carry a firewall mark."""
        return cls(ServiceKey.fwmark(mark, family), scheduler, flags, persistence)

    @classmethod
    def from_packed(cls, packed: bytes) -> Self:
        """Unpack a record from the kernel, without validation."""
        key, scheduler, engine, flags, timeout, netmask = records.SERVICE.unpack_from(packed)
        self = cls.__new__(cls)
        service_key = ServiceKey.from_packed(key)
        object.__setattr__(self, "key", service_key)
        object.__setattr__(self, "scheduler", scheduler.rstrip(b"\0").decode("ascii", "backslashreplace"))
        object.__setattr__(self, "flags", ServiceFlags(flags & ~_PERSISTENT))
        persistent = Persistence(timeout, _format_netmask(service_key.family, netmask)) if flags & _PERSISTENT else None
        object.__setattr__(self, "persistence", persistent)
        object.__setattr__(self, "persistence_engine", engine.rstrip(b"\0").decode("ascii", "backslashreplace"))
        object.__setattr__(self, "packed", bytes(packed[: records.SERVICE_SIZE]))
        return self

    def to_dict(self) -> dict[str, Any]:
        """Plain data with the keys of a table file, but without ``destination``. Unset settings are None."""
        key = self.key
        identity: dict[str, Any]
        if key.mark:
            identity = {"fwmark": key.mark, "family": "ipv6" if key.family == IPV6 else "ipv4"}
        else:
            name = key.protocol.name.lower() if isinstance(key.protocol, Protocol) else str(key.protocol)
            identity = {"protocol": name, "address": key.address, "port": key.port}
        return identity | {
            "scheduler": self.scheduler,
            "flags": flag_names(self.scheduler, self.flags),
            "persistence": plain_persistence(self.persistence),
            "engine": self.persistence_engine or None,
        }

    def __repr__(self) -> str:
        words = [str(self.key), self.scheduler, *flag_names(self.scheduler, self.flags)]
        if self.persistence:
            words.append(f"persistent {self.persistence.timeout_seconds} s")
            if self.persistence.netmask:
                words.append(f"netmask {self.persistence.netmask}")
        if self.persistence_engine:
            words.append(f"engine {self.persistence_engine}")
        return f"<Service {' '.join(words)}>"


def key_of(service: Service | ServiceKey) -> ServiceKey:
    """The key of a service, or the key itself. Raises TypeError for anything else."""
    if isinstance(service, ServiceKey):
        return service
    check_kind("service", service, Service, 'a Service or its key, such as ServiceKey.tcp("198.18.0.1", 80)')
    return service.key
