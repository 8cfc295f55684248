"""DNS for named VIPs: a query's bytes in, the answer's bytes out.

Pure, except for the names that :meth:`Responder.publish` replaces. Invariants:

1. No input raises. Messages shorter than a header, and responses, are ignored; all others are answered.
2. Queries outside its zones get an empty REFUSED. There is no recursion or forwarding.
3. TTLs are a few seconds, because addresses move when names collide, and names are removed.
4. A UDP answer has at most 512 bytes or, with EDNS, the client's limit up to :data:`PAYLOAD_MAX_BYTES`.

Messages follow RFC 1035, negative answers RFC 2308, empty non-terminals RFC 8020, and EDNS RFC 6891.
For a VIP ``foo.marathon`` in the zone ``l4lb.minuteman.internal``:

    foo.marathon.l4lb.minuteman.internal             A, AAAA   its addresses
    _vip._tcp.foo.marathon.l4lb.minuteman.internal   SRV       every TCP port that is served there (RFC 2782's form)
    _80._tcp.foo.marathon.l4lb.minuteman.internal    SRV       that port, if it is served
"""

import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from pyminuteman.addresses import IPV4, parse_address
from pyminuteman.errors import ConfigurationError
from pyminuteman.extras import needs_extra
from pyminuteman.ipvs.service import Protocol
from pyminuteman.vips.naming.allocation import DEFAULT_ZONE
from pyminuteman.vips.table.desired import NameRecord

with needs_extra("dns"):
    import dns.exception
    import dns.flags
    import dns.message
    import dns.name
    import dns.opcode
    import dns.rcode
    import dns.rdata
    import dns.rdataclass
    import dns.rdatatype
    import dns.rdtypes.ANY.NS
    import dns.rdtypes.ANY.SOA
    import dns.rdtypes.IN.A
    import dns.rdtypes.IN.AAAA
    import dns.rdtypes.IN.SRV
    import dns.rrset

PAYLOAD_MAX_BYTES: Final = 1232
"""Largest datagram sent: fits the minimum MTU of IPv6, so it is not fragmented (the DNS flag day of 2020)."""
_PLAIN_MAX_BYTES: Final = 512  # RFC 1035, 4.2.1
_STREAM_MAX_BYTES: Final = 65535
_NAME_MAX_BYTES: Final = 255  # RFC 1035, 2.3.4: with the lengths of its labels and the root's
_ZONE_MAX_BYTES: Final = _NAME_MAX_BYTES - 64
"""Leaves room for one full-length label, and so for the zone's own names."""
_HEADER: Final = struct.Struct("!6H")
_TTL_MAX_SECONDS: Final = 86400
_ID_BYTES: Final = 2
_ANSWERS_MAX: Final = 1024
"""The size of the answer cache, at most 1.7 KiB per entry. Building an answer takes about 100 times as long as a hit."""
_ADDITIONAL_MAX: Final = 2
"""A query's additional section holds at most an EDNS record and a signature."""
_SERIAL_MASK: Final = 0xFFFF_FFFF
_NAMESERVER: Final = "ns"
"""Cannot collide with a VIP's name, which has at least two labels."""
_OUTCOMES: Final = (
    *("noerror", "nodata", "nxdomain", "refused", "formerr", "notimp", "notauth", "badvers"),
    *("ignored", "truncated"),
)
_ANY_PORT: Final = "_vip"
_PROTOCOLS: Final = {f"_{protocol.name.lower()}": protocol for protocol in Protocol}


@dataclass(frozen=True, slots=True)
class ZoneConfig:
    """The DNS zones of named VIPs, and their TTLs.

    Raises:
        ConfigurationError: An invalid domain, address or TTL.
    """

    zone: str = DEFAULT_ZONE
    aliases: tuple[str, ...] = ()
    """Further zones with the same names, such as dcos-net's ``l4lb.thisdcos.directory``."""
    ttl_seconds: int = 5
    """The TTL of addresses, 0 to 86400. The predecessors used 5."""
    negative_ttl_seconds: int = 1
    """The TTL of negative answers, 0 to 86400. Short, because clients query names before they exist."""
    nameserver_ttl_seconds: int = 3600
    """The TTL of the name server's own records, 0 to 86400."""
    nameserver_addresses: tuple[str, ...] = ()
    """The addresses of ``ns`` in each zone. Wildcards (``0.0.0.0``, ``::``) are left out."""

    def __post_init__(self) -> None:
        for key, zones in (("zone", (self.zone,)), ("aliases", self.aliases)):
            for zone in zones:
                _domain(key, zone)
        for key in ("ttl_seconds", "negative_ttl_seconds", "nameserver_ttl_seconds"):
            seconds = getattr(self, key)
            if isinstance(seconds, bool) or not isinstance(seconds, int) or not 0 <= seconds <= _TTL_MAX_SECONDS:
                raise ConfigurationError(None, f"dns.{key}", f"{seconds!r} is not a time (0 to {_TTL_MAX_SECONDS} seconds)")
        for address in self.nameserver_addresses:
            try:
                parse_address(address)
            except ValueError as error:
                raise ConfigurationError(None, "dns.nameserver_addresses", str(error)) from None


def _domain(key: str, text: str) -> dns.name.Name:
    try:
        name = dns.name.from_text(text)
    except (dns.exception.DNSException, UnicodeError) as error:
        raise ConfigurationError(None, f"dns.{key}", f"{text!r} is not a domain: {error}") from None
    if name == dns.name.root:
        raise ConfigurationError(None, f"dns.{key}", f"{text!r} is not a domain: the root cannot be the zone")
    if _wire_bytes(name) > _ZONE_MAX_BYTES:
        raise ConfigurationError(
            None, f"dns.{key}", f"{text!r} is too long: {_ZONE_MAX_BYTES - 2} characters leave room for names"
        )
    return name


def _wire_bytes(name: dns.name.Name) -> int:
    return sum(len(label) + 1 for label in name.labels)


@dataclass(slots=True)
class _Lookup:
    """The records at a name that match the queried type."""

    exists: bool
    answer: Sequence[dns.rdata.Rdata] = ()
    ttl_seconds: int = 0
    additional: Sequence[tuple[dns.name.Name, dns.rdata.Rdata]] = ()


class Responder:
    """Answers queries about named VIPs.

    Attributes:
        counters: Queries by outcome: ``noerror``, ``nodata``, ``nxdomain``, ``refused``, ``formerr``, ``notimp``,
            ``notauth``, ``badvers``; ``ignored`` got no answer; ``truncated`` are also counted under their outcome.
    """

    def __init__(self, config: ZoneConfig | None = None) -> None:
        self.config: Final = ZoneConfig() if config is None else config
        zones = [_domain("zone", zone) for zone in (self.config.zone, *self.config.aliases)]
        self._zones = sorted(set(zones), key=lambda zone: (-len(zone.labels), zone))  # the innermost zone wins
        self._nameservers = [address for address in self.config.nameserver_addresses if any(parse_address(address)[1])]
        self._names: Mapping[str, NameRecord] = {}
        self._above: frozenset[str] = frozenset()
        self._serial = 1
        self._answers: dict[tuple[bytes, bool], tuple[bytes, str]] = {}
        self.counters: Final = dict.fromkeys(_OUTCOMES, 0)

    def publish(self, names: Mapping[str, NameRecord]) -> list[str]:
        """Replace the names (lower case, without the zone), and increment the serial if they changed.

        Returns:
            The names that exceed the DNS length limit in every zone, aliases included; sorted.
        """
        if names != self._names:
            self._names = dict(names)
            self._above = frozenset(parent for name in names for parent in _parents(name))
            self._serial = self._serial + 1 & _SERIAL_MASK
            self._answers.clear()
        room = _NAME_MAX_BYTES - min(_wire_bytes(zone) for zone in self._zones)
        return sorted(name for name in names if len(name) + 1 > room)

    def answer(self, query: bytes, *, stream: bool = False) -> bytes | None:
        """The answer to one message, both without TCP's length prefix; None if the message is to be ignored.

        With ``stream`` (TCP) the answer may have 65535 bytes. Otherwise it is truncated to the client's limit (TC).
        """
        if len(query) < _HEADER.size or query[2] & 0x80:  # answering a response could loop forever
            self.counters["ignored"] += 1
            return None
        question = query[_ID_BYTES:], stream
        known = self._answers.get(question)
        if known is None:
            known = self._make(query, stream=stream)
            if len(query) <= _PLAIN_MAX_BYTES and len(known[0]) <= PAYLOAD_MAX_BYTES:
                if len(self._answers) >= _ANSWERS_MAX:
                    del self._answers[next(iter(self._answers))]
                self._answers[question] = known
        wire, outcome = known
        self.counters[outcome] += 1
        self.counters["truncated"] += bool(wire[2] & 0x02)
        return query[:_ID_BYTES] + wire[_ID_BYTES:]

    def failure(self, query: bytes) -> bytes | None:
        """SERVFAIL for a valid query about our zones, and None for any other message. Nothing is counted."""
        if len(query) < _HEADER.size or query[2] & 0x80:
            return None
        if self._make(query, stream=False)[1] not in {"noerror", "nodata", "nxdomain"}:
            return None
        response = dns.message.make_response(dns.message.from_wire(query), our_payload=PAYLOAD_MAX_BYTES, pad=0)
        response.set_rcode(dns.rcode.SERVFAIL)
        return response.to_wire()

    def _make(self, query: bytes, *, stream: bool) -> tuple[bytes, str]:
        _, flags, questions, answers, authorities, additionals = _HEADER.unpack_from(query)
        if dns.opcode.from_flags(flags) != dns.opcode.QUERY:
            return _bare(flags, dns.rcode.NOTIMP)
        if (questions, answers, authorities) != (1, 0, 0) or additionals > _ADDITIONAL_MAX:
            return _bare(flags, dns.rcode.FORMERR)
        try:
            message = dns.message.from_wire(query)
        except dns.message.UnknownTSIGKey:
            return _bare(flags, dns.rcode.NOTAUTH)
        except Exception:  # noqa: BLE001 - a query can make dnspython run the parser of any type of record
            return _bare(flags, dns.rcode.FORMERR)
        response = dns.message.make_response(message, our_payload=PAYLOAD_MAX_BYTES, pad=0)
        response.ednsflags |= message.ednsflags & dns.flags.DO  # RFC 3225, section 3: copied even if nothing is signed
        outcome = "badvers"
        if message.edns > 0:
            response.set_rcode(dns.rcode.BADVERS)
        else:
            outcome = self._fill(response, message.question[0])
        size = _STREAM_MAX_BYTES if stream else max(_PLAIN_MAX_BYTES, min(message.payload, PAYLOAD_MAX_BYTES))
        return response.to_wire(max_size=size, prefer_truncation=True), outcome

    def _fill(self, response: dns.message.Message, question: dns.rrset.RRset) -> str:
        name = question.name
        zone = next((zone for zone in self._zones if name.is_subdomain(zone)), None)
        transfer = question.rdtype in {dns.rdatatype.AXFR, dns.rdatatype.IXFR}
        if zone is None or question.rdclass != dns.rdataclass.IN or transfer:
            response.set_rcode(dns.rcode.REFUSED)
            return "refused"
        response.flags |= dns.flags.AA
        lookup = self._find(zone, name, question.rdtype)
        if lookup.answer:
            for rdata in lookup.answer:
                _add(response.answer, name, lookup.ttl_seconds, rdata)
            for owner, rdata in lookup.additional:
                _add(response.additional, owner, self.config.ttl_seconds, rdata)
            return "noerror"
        if not lookup.exists:
            response.set_rcode(dns.rcode.NXDOMAIN)
        _add(response.authority, zone, self.config.negative_ttl_seconds, self._soa(zone))
        return "nodata" if lookup.exists else "nxdomain"

    def _find(self, zone: dns.name.Name, name: dns.name.Name, rdtype: dns.rdatatype.RdataType) -> _Lookup:
        labels = [label.decode("latin-1").lower() for label in name.labels[: -len(zone.labels)]]
        path = self._published_spelling(labels)
        config = self.config
        if not labels:
            nameserver = dns.name.Name((_NAMESERVER.encode(), *zone.labels))
            apex = (self._soa(zone), dns.rdtypes.ANY.NS.NS(dns.rdataclass.IN, dns.rdatatype.NS, nameserver))
            wanted = _of_type(apex, rdtype)
            ttl = config.nameserver_ttl_seconds if rdtype == dns.rdatatype.NS else config.ttl_seconds
            return _Lookup(exists=True, answer=wanted, ttl_seconds=ttl)
        if any("." in label for label in labels):  # our labels contain no dots
            return _Lookup(exists=False)
        if path == _NAMESERVER:
            rdatas = _of_type(_address_rdatas(self._nameservers), rdtype)
            return _Lookup(exists=True, answer=rdatas, ttl_seconds=config.nameserver_ttl_seconds)
        record = self._names.get(path)
        if record is not None:
            rdatas = _of_type(_address_rdatas(record.addresses), rdtype)
            return _Lookup(exists=True, answer=rdatas, ttl_seconds=config.ttl_seconds)
        if path in self._above:
            return _Lookup(exists=True)
        return self._find_ports(name, labels, rdtype)

    def _find_ports(self, name: dns.name.Name, labels: list[str], rdtype: dns.rdatatype.RdataType) -> _Lookup:
        """Look up ``_vip._tcp.NAME``, ``_80._tcp.NAME``, or the empty non-terminal ``_tcp.NAME``."""
        depth = 1 if labels[0] in _PROTOCOLS else 2
        protocol = _PROTOCOLS.get(labels[depth - 1]) if len(labels) > depth else None
        record = self._names.get(self._published_spelling(labels[depth:])) if protocol is not None else None
        ports = [] if record is None else [port for other, port in record.ports if other is protocol]
        if depth > 1:
            ports = [port for port in ports if labels[0] in {_ANY_PORT, f"_{port}"}]
        if record is None or not ports:
            return _Lookup(exists=False)
        if depth == 1 or rdtype not in {dns.rdatatype.SRV, dns.rdatatype.ANY}:
            return _Lookup(exists=True)
        target = dns.name.Name(name.labels[depth:])
        rdatas = [dns.rdtypes.IN.SRV.SRV(dns.rdataclass.IN, dns.rdatatype.SRV, 0, 0, port, target) for port in ports]
        additional = [(target, rdata) for rdata in _address_rdatas(record.addresses)]
        return _Lookup(exists=True, answer=rdatas, ttl_seconds=self.config.ttl_seconds, additional=additional)

    def _published_spelling(self, labels: list[str]) -> str:
        """The VIP ``redis_cache`` is published as ``redis-cache``, but its clients ask for the name that they gave it."""
        path = ".".join(labels)
        if path in self._names or path in self._above:  # a program can publish names with underscores itself
            return path
        return path.replace("_", "-")

    def _soa(self, zone: dns.name.Name) -> dns.rdata.Rdata:
        # Nobody transfers the zone: refresh, retry and expire are what the predecessors had.
        seconds = self.config.ttl_seconds
        nameserver = dns.name.Name((_NAMESERVER.encode(), *zone.labels))
        return dns.rdtypes.ANY.SOA.SOA(
            dns.rdataclass.IN,
            dns.rdatatype.SOA,
            nameserver,
            dns.name.Name((b"hostmaster", *zone.labels)),
            self._serial,
            seconds,
            seconds,
            seconds,
            self.config.negative_ttl_seconds,
        )


def _bare(flags: int, rcode: dns.rcode.Rcode) -> tuple[bytes, str]:
    """A header-only error response, with its outcome."""
    kept = flags & 0x7800 | flags & dns.flags.RD  # the opcode and the RD flag
    return _HEADER.pack(0, dns.flags.QR | kept | rcode, 0, 0, 0, 0), rcode.name.lower()


def _parents(name: str) -> list[str]:
    labels = name.split(".")
    return [".".join(labels[at:]) for at in range(1, len(labels))]


def _address_rdatas(addresses: Sequence[str]) -> list[dns.rdata.Rdata]:
    rdatas: list[dns.rdata.Rdata] = []
    for address in addresses:
        if parse_address(address)[0] == IPV4:
            rdatas.append(dns.rdtypes.IN.A.A(dns.rdataclass.IN, dns.rdatatype.A, address))
        else:
            rdatas.append(dns.rdtypes.IN.AAAA.AAAA(dns.rdataclass.IN, dns.rdatatype.AAAA, address))
    return rdatas


def _of_type(rdatas: Sequence[dns.rdata.Rdata], rdtype: dns.rdatatype.RdataType) -> list[dns.rdata.Rdata]:
    return [rdata for rdata in rdatas if rdtype in {rdata.rdtype, dns.rdatatype.ANY}]


def _add(section: list[dns.rrset.RRset], owner: dns.name.Name, ttl: int, rdata: dns.rdata.Rdata) -> None:
    for rrset in section:
        if rrset.rdtype == rdata.rdtype and rrset.name == owner:
            rrset.add(rdata)
            return
    section.append(dns.rrset.from_rdata(owner, ttl, rdata))
