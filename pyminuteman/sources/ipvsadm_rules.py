"""VIPs from a rules file of ipvsadm (``ipvsadm -Sn``, ``/etc/ipvsadm.rules``).

A service that a VIP cannot express is reported and left unchanged, never approximated. A line that ``ipvsadm -R`` would reject
invalidates the file, whose last valid content then applies.

The file is watched by :mod:`pyminuteman.sources.file`. For a host's whole table, firewall marks included, use ``minuteman ipvs
apply``.
"""

from contextlib import suppress
from pathlib import Path

from pyminuteman.errors import ConfigurationError
from pyminuteman.ipvs.destination import Destination, ForwardingMethod, Tunnel
from pyminuteman.ipvs.ipvsadm_parser import parse_table
from pyminuteman.ipvs.service import Service, ServiceKey
from pyminuteman.sources.base import SourceProblem
from pyminuteman.sources.document import until_right
from pyminuteman.sources.file import FileReading, FileSource
from pyminuteman.sources.options import SourceSpec
from pyminuteman.vips.model import VIP, WEIGHT_MAX, Backend, InvalidVIPError, VIPKey, VIPSettings


def ipvsadm_rules_source(path: Path | str) -> FileSource:
    """Create a source for a rules file, or for all ``*.rules`` in a directory."""
    absolute = Path(path).absolute()
    return FileSource(absolute, name=f"ipvsadm:{absolute}", interpret=read_rules, suffixes=(".rules",))


def read_rules(text: str, path: Path) -> FileReading:
    """Parse a rules file; raise a ConfigurationError that names an invalid line."""
    vips: list[VIP] = []
    reasons: dict[ServiceKey, str] = {}
    wrong: set[VIPKey | None] = set()
    for service, rows in parse_table(text, path=str(path)).items():
        key = None
        try:
            key = _key(service)
            vips.append(_vip(key, service, rows))
        except InvalidVIPError as error:
            reasons[service.key] = str(error)
            if not service.key.mark:  # a firewall mark was never a VIP
                wrong.add(key)
                reasons[service.key] += f"; {until_right(key)}"
    lines = _lines(text) if reasons else {}
    problems = [SourceProblem(f"{path}: line {lines[key]}: {key}", reason) for key, reason in reasons.items()]
    return FileReading(tuple(sorted(vips, key=lambda vip: vip.key.sort_key)), tuple(problems), frozenset(wrong))


def _lines(text: str) -> dict[ServiceKey, int]:
    """Map each service in valid rules to the line that adds it."""
    lines: dict[ServiceKey, int] = {}
    for number, line in enumerate(text.splitlines(), 1):
        with suppress(ConfigurationError):  # a destination, without its service
            lines |= {service.key: number for service in parse_table(line)}
    return lines


def _key(service: Service) -> VIPKey:
    key = service.key
    if key.protocol is None:
        raise InvalidVIPError("a firewall mark cannot be a VIP: a VIP needs an address and a port")
    if key.port == 0:
        raise InvalidVIPError("port 0 (all ports) is not supported: a VIP has exactly one port")
    return VIPKey(key.protocol, key.address, key.port)


def _vip(key: VIPKey, service: Service, rows: list[Destination]) -> VIP:
    if service.persistence_engine:
        raise InvalidVIPError(f"a VIP cannot have a persistence engine (--pe {service.persistence_engine})")
    methods = {row.forward for row in rows}
    if len(methods) > 1:
        raise InvalidVIPError("its destinations use different forwarding methods; a VIP has only one (-m, -g or -i)")
    has_usable = any(row.family == service.key.family for row in rows)
    for row in rows:
        if row.family != service.key.family and (row.forward is not ForwardingMethod.TUNNEL or not has_usable):
            raise InvalidVIPError(f"{row} is in another address family than its service, which VIPs do not support")
        if row.upper_threshold or row.lower_threshold:
            raise InvalidVIPError(f"{row} has thresholds (-x, -y), which backends do not support")
        if row.tunnel not in {None, Tunnel()}:
            raise InvalidVIPError(f"{row} uses a tunnel other than plain ipip, which backends do not support")
        if row.weight > WEIGHT_MAX:
            raise InvalidVIPError(f"{row} has weight {row.weight}; the maximum for a backend is {WEIGHT_MAX}")
    forward = methods.pop() if methods else ForwardingMethod.MASQUERADE
    settings = VIPSettings(service.scheduler, service.flags, service.persistence, forward)
    return VIP(key, tuple(Backend(row.address, row.port, row.weight) for row in rows), settings)


def from_spec(spec: SourceSpec) -> FileSource:
    """``ipvsadm:/etc/ipvsadm.rules``."""
    return ipvsadm_rules_source(spec.file())
