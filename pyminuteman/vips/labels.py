"""Parses VIP labels: which port of which task serves which VIP. Pure.

1. An invalid label does not affect others, and keeps its last valid meaning. If there is none, its problem records that a VIP
   may be lost (:attr:`LabelProblem.lost`).
2. The meaning of a valid label does not depend on other labels, their order or history.

Two rule sets let migrating clusters keep their labels: the current one is dcos-net's (2018 to 2020), the *legacy* one is
Minuteman's (2016 to 2018, no IPv6). Ambiguous labels are refused with a reason. ``docs/how-to/migrate-from-dcos.md`` lists the
differences.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache, partial
from socket import inet_aton
from typing import Final

from pyminuteman._util.strings import parse_digits, trim_url
from pyminuteman.addresses import PORT_MAX, format_address, parse_address
from pyminuteman.errors import MinutemanError
from pyminuteman.ipvs.service import Protocol
from pyminuteman.vips.model import InvalidVIPError, VIPKey
from pyminuteman.vips.naming.names import read_name

_INDEX_MAX: Final = 65535
"""A task cannot have more ports than this."""
_TASK_KEY: Final = "vip_port"
_MAX_SHOWN: Final = 80
"""How much of a value is shown in an error: labels may hold whole documents."""
_PROTOCOLS: Final = {"tcp": Protocol.TCP, "udp": Protocol.UDP}
_ADDRESS_SIGNS: Final = frozenset("0123456789.")

LastValue = Callable[[str], str | None]
"""Returns the last valid value of the label with that key."""


class InvalidLabelError(MinutemanError, ValueError):
    """A VIP label is invalid. The message says what is accepted."""


class NetworkScope(Enum):
    """Whether a port number is the host's or the container's (label ``network-scope``)."""

    HOST = "host"
    CONTAINER = "container"


@dataclass(frozen=True, slots=True)
class LabelVIP:
    """A VIP parsed from a label.

    Attributes:
        host: An address in canonical form, or a name exactly as written: ``/foo``.
        port: 1 to 65535.
        warning: Advice if the label is valid but should be rewritten; otherwise empty.
    """

    host: str
    port: int
    named: bool = False
    warning: str = ""

    def key(self, protocol: Protocol, framework: str) -> VIPKey:
        """The key of this VIP for a task of that framework.

        Raises:
            InvalidVIPError: The name or the framework is too long, not printable, or nothing of it is left for DNS.
        """
        if not self.named:
            return VIPKey(protocol, self.host, self.port)
        return VIPKey(protocol, read_name(self.host, framework), self.port)


LostVIPs = tuple[tuple[Protocol, LabelVIP] | None, ...]
"""VIPs that invalid labels may have meant; None for an unidentifiable one."""


@dataclass(frozen=True, slots=True)
class LabelProblem:
    """An invalid label or, with ``warning``, a valid one that should be rewritten."""

    key: str
    reason: str
    warning: bool = False
    lost: LostVIPs = ()


@dataclass(frozen=True, slots=True)
class PortLabels:
    """The parsed labels of one port. ``valid`` has each key with its latest valid value."""

    vips: tuple[LabelVIP, ...] = ()
    scope: NetworkScope | None = None
    problems: tuple[LabelProblem, ...] = ()
    valid: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class TaskVIP:
    """A parsed task label: the task's resource port number ``index`` (from 0) serves the VIP."""

    index: int
    protocol: Protocol
    vip: LabelVIP


@dataclass(frozen=True, slots=True)
class TaskLabels:
    """The parsed labels of one task; ``valid`` as for a port."""

    vips: tuple[TaskVIP, ...] = ()
    problems: tuple[LabelProblem, ...] = ()
    valid: tuple[tuple[str, str], ...] = ()


# -- keys --------------------------------------------------------------------------------------------------------------


def port_key(key: str, *, legacy: bool = False) -> bool:
    """Whether a port label holds a VIP: its key begins with ``VIP``, in any case.

    Legacy: it contains ``VIP`` or ``vip`` anywhere.
    """
    return "VIP" in key or "vip" in key if legacy else key[:3].lower() == "vip"


def task_key(key: str) -> int | None:
    """The port index in a task label's key (``vip_PORT0``, in any case); None for other keys.

    Raises:
        InvalidLabelError: The prefix is not followed by a number up to 65535.
    """
    lowered = key.lower()
    if not lowered.startswith(_TASK_KEY):
        return None
    index = parse_digits(lowered[len(_TASK_KEY) :], _INDEX_MAX, max_digits=5)
    if index is None:
        msg = f"{_shown(key)} is not a valid VIP key: expected {_TASK_KEY}N with the number of a port (0 to {_INDEX_MAX})"
        raise InvalidLabelError(msg)
    return index


# -- values ------------------------------------------------------------------------------------------------------------


def parse_port_value(value: str, *, legacy: bool = False) -> LabelVIP:
    """Read ``HOST:PORT`` with an IPv4 address, an IPv6 address (in brackets, or bare with a warning) or a name.

    The last colon separates them. Legacy: the first, so there is no IPv6; and an address may be short, octal or hexadecimal, as
    for ``inet_aton``: ``10.1`` is 10.0.0.1.

    Raises:
        InvalidLabelError: The text has another form.
    """
    if "://" in value:
        raise InvalidLabelError(
            f"{_shown(value)} has a scheme; the protocol comes from the port's definition, so write only HOST:PORT"
        )
    return _parse(value, legacy=legacy)


def parse_task_value(value: str, *, legacy: bool = False) -> tuple[Protocol, LabelVIP]:
    """Read ``tcp://HOST:PORT`` or ``udp://HOST:PORT``. Legacy: the host is an IPv4 address.

    Raises:
        InvalidLabelError: The text has another form.
    """
    scheme, divider, rest = trim_url(value).partition("://")
    if not divider or scheme.lower() not in _PROTOCOLS:
        raise InvalidLabelError(f"{_shown(value)} is not tcp://HOST:PORT or udp://HOST:PORT")
    vip = _parse(rest, legacy=legacy)
    if legacy and vip.named:
        raise InvalidLabelError(f"{_shown(value)}: under the legacy rules, a task's label must be an IPv4 address, not a name")
    return _PROTOCOLS[scheme.lower()], vip


def parse_protocol(text: str) -> Protocol:
    """``tcp`` or ``udp`` in any case; empty is TCP, as in Mesos.

    Raises:
        InvalidLabelError: The text has another form.
    """
    protocol = _PROTOCOLS.get(text.lower() or "tcp")
    if protocol is None:
        raise InvalidLabelError(f"{_shown(text)} is not a supported protocol (tcp or udp)")
    return protocol


def _parse(value: str, *, legacy: bool) -> LabelVIP:
    host, colon, digits = value.partition(":") if legacy else value.rpartition(":")
    host = host.strip()  # web forms leave blanks
    if not colon or not host:
        raise InvalidLabelError(f"{_shown(value)} is not HOST:PORT")
    port = parse_digits(digits, PORT_MAX, max_digits=5)
    if not port:
        raise InvalidLabelError(f"{_shown(value)}: {_shown(digits)} is not a port (1 to {PORT_MAX})")
    if legacy:
        address = _lenient_ipv4(host)
        return LabelVIP(host, port, named=True) if address is None else LabelVIP(address, port)
    return _current(value, host, port)


def _current(value: str, host: str, port: int) -> LabelVIP:
    bracketed = host.startswith("[") and host.endswith("]")
    text = host[1:-1] if bracketed else host
    try:
        address = format_address(parse_address(text)[1])
    except ValueError:
        if bracketed or ":" in host:
            msg = f"{_shown(value)}: {_shown(host)} is neither an IPv6 address nor a name (which has no colon or brackets)"
            raise InvalidLabelError(msg) from None
        if host.count(".") == 3 and _ADDRESS_SIGNS.issuperset(host):  # noqa: PLR2004 - as an IPv4 address has
            msg = f"{_shown(value)}: {_shown(host)} is not an IPv4 address (four numbers from 0 to 255, without leading zeros)"
            raise InvalidLabelError(msg) from None
        return LabelVIP(host, port, named=True)
    if bracketed and ":" not in text:
        raise InvalidLabelError(f"{_shown(value)}: only an IPv6 address goes in brackets")
    if ":" in text and not bracketed:
        return LabelVIP(address, port, warning=f"{_shown(value)} is read as [{address}]:{port}; write it with brackets")
    return LabelVIP(address, port)


def _lenient_ipv4(text: str) -> str | None:
    if not text.isascii() or not text.isprintable() or " " in text:
        return None  # inet_aton stops at a blank and takes what was before it
    try:
        return format_address(inet_aton(text))
    except OSError:
        return None


def _shown(text: str) -> str:
    return repr(text if len(text) <= _MAX_SHOWN else f"{text[:_MAX_SHOWN]}...")


# -- labels ------------------------------------------------------------------------------------------------------------


def _nothing(_key: str) -> None:
    return None


class _Reader:
    """Parses labels one by one, collecting problems and valid values."""

    def __init__(self, last: LastValue) -> None:
        self._last = last
        self.problems: list[LabelProblem] = []
        self.valid: list[tuple[str, str]] = []

    def read[Read](self, key: str, value: str, parse: Callable[[str], Read], lost: LostVIPs, name: str = "") -> Read | None:
        """Parse a value, falling back on the last valid one.

        ``lost`` are the VIPs that may be lost if there is no fallback. ``name`` is the canonical form of the key.
        """
        try:
            parsed = parse(value)
        except InvalidLabelError as error:
            before = self._last(name or key)
            if before is None:
                self.problems.append(LabelProblem(key, str(error), lost=lost))
                return None
            self.problems.append(
                LabelProblem(key, f"{error}; until it is corrected, its last valid value counts: {_shown(before)}")
            )
            value, parsed = before, parse(before)
        self.valid.append((name or key, value))
        return parsed

    def warn(self, key: str, vip: LabelVIP) -> None:
        if vip.warning:
            self.problems.append(LabelProblem(key, vip.warning, warning=True))


def read_port_labels(labels: Iterable[tuple[str, str]], *, legacy: bool = False, last: LastValue = _nothing) -> PortLabels:
    """Parse a port's labels, given as keys and values. Duplicate VIPs count once."""
    vips: dict[LabelVIP, None] = {}
    scope: NetworkScope | None = None
    reader = _Reader(last)
    for key, value in labels:
        if key == "network-scope":
            scope = reader.read(key, value, _scope, ())
        elif port_key(key, legacy=legacy):
            vip = reader.read(key, value, partial(_port_vip, legacy=legacy), (None,))
            if vip is not None:
                vips[vip] = None
                reader.warn(key, vip)
    return PortLabels(tuple(vips), scope, tuple(reader.problems), tuple(reader.valid))


@lru_cache(maxsize=65536)  # an app's tasks share labels, and validating a name is slow
def _port_vip(value: str, *, legacy: bool) -> LabelVIP:
    return _with_dns_name(value, parse_port_value(value, legacy=legacy))


@lru_cache(maxsize=65536)
def _task_vip(value: str, *, legacy: bool) -> tuple[Protocol, LabelVIP]:
    protocol, vip = parse_task_value(value, legacy=legacy)
    return protocol, _with_dns_name(value, vip)


def _with_dns_name(value: str, vip: LabelVIP) -> LabelVIP:
    try:
        vip.key(Protocol.TCP, "any")
    except InvalidVIPError as error:
        raise InvalidLabelError(f"{_shown(value)}: {error}") from None
    return vip


def _scope(value: str) -> NetworkScope:
    try:
        return NetworkScope(value)
    except ValueError:
        raise InvalidLabelError(f"{_shown(value)} is not a scope (host or container)") from None


def read_task_labels(labels: Iterable[tuple[str, str]], *, legacy: bool = False, last: LastValue = _nothing) -> TaskLabels:
    """Parse a task's labels, given as keys and values."""
    vips: dict[TaskVIP, None] = {}
    reader = _Reader(last)
    for key, value in labels:
        try:
            index = task_key(key)
        except InvalidLabelError as error:
            reader.problems.append(LabelProblem(key, str(error), lost=(_meant(value, legacy=legacy),)))
            continue
        if index is None:
            continue
        parsed = reader.read(key, value, partial(_task_vip, legacy=legacy), (None,), f"{_TASK_KEY}{index}")
        if parsed is not None:
            vips[TaskVIP(index, *parsed)] = None
            reader.warn(key, parsed[1])
    return TaskLabels(tuple(vips), tuple(reader.problems), tuple(reader.valid))


def _meant(value: str, *, legacy: bool) -> tuple[Protocol, LabelVIP] | None:
    try:
        return parse_task_value(value, legacy=legacy)
    except InvalidLabelError:
        return None
