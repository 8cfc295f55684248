"""The description of a health check, apart from the backend that it is made on. Pure."""

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING, Any, Final

from pyminuteman._util.urls import hide_arguments, quotable
from pyminuteman.addresses import PORT_MAX
from pyminuteman.errors import MinutemanError
from pyminuteman.parsing.fields import short

SECONDS_RANGE: Final = (0.05, 3600)
COUNT_MAX: Final = 100
PAYLOAD_MAX_BYTES: Final = 1024
STATUSES_OK: Final = frozenset(range(200, 300))
DNS_TYPES: Final = {"A": 1, "NS": 2, "CNAME": 5, "SOA": 6, "PTR": 12, "MX": 15, "TXT": 16, "AAAA": 28, "SRV": 33}
"""The numbers are those of RFC 1035, 3596 and 2782."""
_COMMON: Final = ("port", "interval_seconds", "fast_interval_seconds", "timeout_seconds", "rise", "fall")
_HTTP: Final = (*_COMMON, "path", "method", "host", "statuses", "headers", "expect")
_GRPC: Final = (*_COMMON, "service", "host", "headers")
_TLS: Final = ("sni", "ca_file", "cert_file", "key_file", "verify")
FIELDS_OF_KINDS: Final[Mapping[str, tuple[str, ...]]] = {
    "": (),
    "syn": _COMMON,
    "tcp": (*_COMMON, "send", "expect"),
    "udp": (*_COMMON, "send", "expect"),
    "http": _HTTP,
    "https": (*_HTTP, *_TLS),
    "grpc": _GRPC,
    "grpcs": (*_GRPC, *_TLS),
    "dns": (*_COMMON, "name", "type"),
    "exec": (*_COMMON, "command"),
}
KINDS_WITH_STATUS: Final = frozenset({"http", "https", "grpc", "grpcs"})
"""Their answers have a status of HTTP, or count as one."""
SECRET_FIELDS: Final = frozenset({"path", "headers", "send", "command", "key_file"})
_WORD: Final = r"[!#$%&'*+.^_`|~0-9A-Za-z-]{1,64}"  # RFC 9110, 5.6.2
_LABELS: Final = r"(?=.{1,253}$)[\w-]{1,63}(?:\.[\w-]{1,63})*\.?"
_NAME: Final = re.escape("{name}")
_A_HOST: Final = "a host name, such as www.example.org, or {name} for that of each backend"
_OWN_HEADERS: Final = frozenset({"host", "connection", "content-length", "transfer-encoding"})
_LIST_MAX: Final = 64


class InvalidHealthCheck(MinutemanError, ValueError):
    """A field of a :class:`HealthCheck` is invalid.

    ``key`` is its name, and ``reason`` continues a sentence that begins with it.
    """

    def __init__(self, key: str, reason: str) -> None:
        super().__init__(key, reason)
        self.key, self.reason = key, reason

    def __str__(self) -> str:
        return f"{self.key} {self.reason}"


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """How the backends of a VIP are checked, as in ``HealthCheck("http", port=8008, path="/primary")``.

    Times and counts that are None come from the source's or the node's ``[health]``.

    Raises:
        InvalidHealthCheck: A field is invalid, or does not belong to this kind.
    """

    kind: str
    """``syn``, ``tcp``, ``udp``, ``http``, ``https``, ``grpc``, ``grpcs``, ``dns``, ``exec``, or empty for no check."""
    port: int | None = None
    """The port to check, if that is not the backend's own."""
    interval_seconds: float | None = None
    timeout_seconds: float | None = None
    rise: int | None = None
    """How many checks in a row must pass. If it is set here, they are a whole interval apart."""
    fall: int | None = None
    path: str = field(default="/", repr=False)
    """The path and the query. Like ``headers`` and ``send`` it may hold a secret, and is left out of the ``repr``."""
    method: str = "GET"
    host: str = ""
    """The ``Host`` header. By default it is the backend's address and port.

    Here, in ``sni`` and in ``command``, ``{name}`` stands for the backend's host name, or its address if it has none.
    """
    statuses: frozenset[int] = field(default=STATUSES_OK, repr=False)
    headers: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    sni: str = ""
    """The name that TLS asks for and verifies. By default it is ``host``."""
    ca_file: str = ""
    """The authorities to trust, in place of the system's."""
    verify: bool = True
    send: bytes = field(default=b"", repr=False)
    expect: bytes | None = None
    """What the reply, or the body of an HTTP answer, must contain. Empty bytes accept any reply."""
    name: str = ""
    """The name that a DNS check asks for, and ``type`` the type of record."""
    type: str = "A"
    command: tuple[str, ...] = field(default=(), repr=False)
    """An absolute path and arguments, in which ``{address}`` and ``{port}`` stand for the backend's."""
    fast_interval_seconds: float | None = None
    """The time between the checks that count towards ``fall`` or ``rise``.

    By default it is at most half a second, except for the passes of a ``rise`` that is set here.
    """
    cert_file: str = ""
    """The client certificate to show. It has the key too, unless ``key_file`` is set."""
    key_file: str = field(default="", repr=False)
    service: str = ""
    """The service that a gRPC check asks about. By default it asks about the whole server."""

    if TYPE_CHECKING:  # the constructor accepts more types than the fields hold

        def __init__(
            self,
            kind: str,
            *,
            port: int | None = None,
            interval_seconds: float | None = None,
            timeout_seconds: float | None = None,
            rise: int | None = None,
            fall: int | None = None,
            path: str = "/",
            method: str = "GET",
            host: str = "",
            statuses: Collection[int] = ...,
            headers: Mapping[str, str] | Sequence[tuple[str, str]] = (),
            sni: str = "",
            ca_file: str = "",
            verify: bool = True,
            send: bytes | str = b"",
            expect: bytes | str | None = None,
            name: str = "",
            type: str = "A",  # noqa: A002 - the word of DNS
            command: Sequence[str] = (),
            fast_interval_seconds: float | None = None,
            cert_file: str = "",
            key_file: str = "",
            service: str = "",
        ) -> None: ...

    def __post_init__(self) -> None:
        if not isinstance(self.kind, str) or self.kind not in FIELDS_OF_KINDS:
            kinds = ", ".join(filter(None, FIELDS_OF_KINDS))
            raise InvalidHealthCheck("kind", f"{without_secrets(str(self.kind))!r:.60} is none of {kinds}")
        given = dict(self.given())
        for setting in fields(self)[1:]:
            if setting.name not in given:  # a set equals the default's frozenset, but cannot be hashed
                object.__setattr__(self, setting.name, setting.default)
        for key, value in given.items():
            if key not in FIELDS_OF_KINDS[self.kind]:
                kinds = ", ".join(kind for kind, keys in FIELDS_OF_KINDS.items() if key in keys)
                raise InvalidHealthCheck(key, f"has no effect on a check of the kind {self.kind!r}; it applies to {kinds}")
            convert, accepted = _RULES[key]
            try:
                object.__setattr__(self, key, convert(value))
            except TypeError, ValueError:
                shown = "" if key in SECRET_FIELDS else f"{short(value)} "
                raise InvalidHealthCheck(key, f"{shown}is not {accepted}") from None
        for key, is_wrong, reason in (
            ("command", self.kind == "exec" and not self.command, "is missing"),
            ("name", self.kind == "dns" and not self.name, "is missing: a DNS check needs a name to look up"),
            ("ca_file", self.ca_file and not self.verify, "has no effect when verify is false"),
            ("key_file", self.key_file and not self.cert_file, "has no effect without cert_file"),
            ("expect", self.expect and self.method == "HEAD", "cannot be found, since the answer to HEAD has no body"),
        ):
            if is_wrong:
                raise InvalidHealthCheck(key, reason)

    def given(self) -> Iterator[tuple[str, Any]]:
        """The fields after ``kind`` that differ from their defaults."""
        values = ((setting.name, getattr(self, setting.name), setting.default) for setting in fields(self)[1:])
        return ((key, value) for key, value, default in values if value != default)

    def __str__(self) -> str:
        """``http:/primary at port 8008``, without anything that may be secret."""
        detail = self.name or self.service or "".join(self.command[:1])
        if self.kind.startswith("http"):
            detail = self.path.partition("?")[0]
        return (self.kind or "none") + (f":{detail}" if detail else "") + (f" at port {self.port}" if self.port else "")


def without_secrets(text: str) -> str:
    """The text of a check for a message. It ends where a query, a table or an argument begins, which may hold a secret."""
    shown = re.sub(r"(?is)exec:.*", lambda command: hide_arguments(command[0]), text)
    shown = re.sub(r"(?s)(?:(?<=[{?=])|(?<=\s-)).+", "...", shown)
    if shown.count("@") < text.count("@"):  # the cut may have gone through a URL's login
        return re.sub(r"(?s)(?<=:).+", "...", shown)
    start, mark, rest = shown.partition("?")
    return quotable(start) + mark + rest


def _require(is_right: object) -> None:
    if not is_right:
        raise ValueError


def _number(low: float, high: float, *kinds: type) -> Callable[[Any], Any]:
    def convert(value: Any) -> Any:
        _require(type(value) in kinds and low <= value <= high)
        return value

    return convert


def _text(pattern: str) -> Callable[[Any], str]:
    def convert(value: Any) -> str:
        _require(re.fullmatch(pattern, value, re.ASCII))
        return str(value)

    return convert


def _payload(value: Any) -> bytes:
    data = value.encode() if isinstance(value, str) else bytes(memoryview(value))
    _require(len(data) <= PAYLOAD_MAX_BYTES)
    return data


def _statuses(value: Any) -> frozenset[int]:
    _require(value)
    return frozenset(map(_number(100, 599, int), value))


def _headers(value: Any) -> tuple[tuple[str, str], ...]:
    headers = tuple((_text(_WORD)(name), _text(r"[ -~]{0,4096}")(text)) for name, text in dict(value).items())
    _require(len(headers) <= _LIST_MAX and _OWN_HEADERS.isdisjoint(name.lower() for name, _ in headers))
    return tuple(sorted(headers))


def _command(value: Any) -> tuple[str, ...]:
    words = tuple(map(_text(r"[^\0\ud800-\udfff]{0,4096}"), value))
    _require(
        not isinstance(value, str | Mapping) and len(words) <= _LIST_MAX and all(word.startswith("/") for word in words[:1])
    )
    return words


def _switch(value: Any) -> bool:
    _require(value is False)  # the default is not converted
    return False


_TIME: Final = _number(*SECONDS_RANGE, int, float), "a time from {:g} to {:g} seconds".format(*SECONDS_RANGE)
_COUNT: Final = _number(1, COUNT_MAX, int), f"a whole number from 1 to {COUNT_MAX}"
_PAYLOAD: Final = _payload, f"a string of at most {PAYLOAD_MAX_BYTES} bytes"
_FILE: Final = _text(r"/[^\0\ud800-\udfff]{1,4095}"), "an absolute path"
_RULES: Final[Mapping[str, tuple[Callable[[Any], Any], str]]] = {
    "port": (_number(1, PORT_MAX, int), f"a port (1 to {PORT_MAX})"),
    "interval_seconds": _TIME,
    "fast_interval_seconds": _TIME,
    "timeout_seconds": _TIME,
    "rise": _COUNT,
    "fall": _COUNT,
    "path": (_text(r"/[!-~]{0,2047}"), "a slash and up to 2,047 characters (printable ASCII without blanks)"),
    "method": (_text(_WORD), "a method, such as GET, HEAD or OPTIONS"),
    "host": (_text(rf"(?=.{{1,255}}$)(?:{_LABELS}|{_NAME}|\[[0-9A-Fa-f:.]+\])(?::\d{{1,5}})?"), _A_HOST),
    "statuses": (_statuses, "a list of statuses from 100 to 599"),
    "headers": (
        _headers,
        "a table of header names and printable ASCII; Host, Connection and the length of a body cannot be set",
    ),
    "sni": (_text(f"{_LABELS}|{_NAME}"), _A_HOST),
    "ca_file": _FILE,
    "cert_file": _FILE,
    "key_file": _FILE,
    "verify": (_switch, "true or false"),
    "send": _PAYLOAD,
    "expect": _PAYLOAD,
    "name": (_text(rf"\.|{_LABELS}"), "a DNS name, such as example.org"),
    "service": (_text(r"[!-~]{1,255}"), "the name of a service, such as shop.v1.Orders"),
    "type": (_text("|".join(DNS_TYPES)), f"one of {', '.join(DNS_TYPES)}"),
    "command": (_command, "a list of an absolute path and its arguments"),
}
"""For each field, a function that returns its canonical value or raises, and what it accepts."""
