"""Services and EndpointSlices, as a Kubernetes API server describes them. Pure.

Only the fields that IPVS needs are kept. An invalid object becomes an :class:`Unreadable` and does not affect the others.

Sources: the API reference (kubernetes.io/docs/reference/kubernetes-api/service-resources: service-v1, endpoint-slice-v1), "API
concepts" for lists and events, "Well-known labels". ``discovery.k8s.io/v1beta1`` differs from v1 in nothing that is read here.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Final, NamedTuple

from pyminuteman.ipvs.service import Persistence, Protocol
from pyminuteman.parsing.ipvs_words import PROTOCOLS
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.lenient_json import address, number, port, rows, table, text
from pyminuteman.vips.model import VIPKey

SERVICE_NAME: Final = "kubernetes.io/service-name"
"""The label by which an EndpointSlice belongs to a Service of its namespace."""
OTHER_PROXY: Final = "service.kubernetes.io/service-proxy-name"
"""The label that assigns a Service and its EndpointSlices to a proxy other than kube-proxy."""
HEADLESS: Final = "service.kubernetes.io/headless"
"""The label of EndpointSlices that no proxy needs."""
_AFFINITY_SECONDS: Final = 10_800
"""Default of ``sessionAffinityConfig.clientIP.timeoutSeconds``."""
_LOCAL: Final = "Local"


class Name(NamedTuple):
    """An object's namespaced name, unique within its kind."""

    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"


PortName = tuple[str, Protocol]
"""The key that matches Service ports to EndpointSlice ports. A sole port may have an empty name."""


class Origin(IntEnum):
    """The origin of a Service's address, most trusted first."""

    CLUSTER = 0
    """Allocated by the API server, and unique."""
    LOAD_BALANCER = 1
    """Set by a controller that may write the status of Services."""
    EXTERNAL = 2
    """Set by the Service's author, who can choose any address."""


class Condition(IntEnum):
    """How fit an endpoint is for new connections, from worst to best."""

    NOT_READY = 0
    LAST_RESORT = 1
    """It is terminating, but still passes its readiness probe."""
    READY = 2


class Listen(NamedTuple):
    """An address and port of a Service. Unless ``is_served``, it gets no VIP but is still reserved for the Service."""

    key: VIPKey
    port: PortName
    origin: Origin
    is_served: bool = True


@dataclass(frozen=True, slots=True)
class Service:
    """A Service.

    Attributes:
        created: The creation timestamp, as sortable text.
        left_out: Addresses that get no VIP, and why.
    """

    created: str = ""
    listens: tuple[Listen, ...] = ()
    persistence: Persistence | None = None
    left_out: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Slice:
    """An EndpointSlice: some of the endpoints of a Service.

    Attributes:
        ports: The target port for each Service port.
        endpoints: Addresses, each with its condition.
    """

    service: Name
    ports: Mapping[PortName, int] = field(default_factory=dict)
    endpoints: tuple[tuple[str, Condition], ...] = ()


class Unreadable(NamedTuple):
    """An invalid object."""

    reason: str


type Read[T] = Callable[[Name, Mapping[str, Any]], T]
type Updates[T] = dict[Name, T | Unreadable | None]
"""Objects by name; None for one that was deleted."""


# -- objects -----------------------------------------------------------------------------------------------------------


def read_service(_name: Name, row: Mapping[str, Any]) -> Service:
    """Parse a Service, or raise SourceError. ``ExternalName`` and headless Services are not proxied and get no addresses."""
    meta, spec = table(row.get("metadata")), table(row.get("spec"))
    created = text(meta.get("creationTimestamp"))
    # "clusterIPs" exists since 1.20 and starts with "clusterIP". Empty means not allocated yet.
    cluster = [text(entry) for entry in _list(spec, "clusterIPs") or [spec.get("clusterIP")]]
    if spec.get("type") == "ExternalName" or cluster[0] in {"", "None"}:
        return Service(created)
    ingress = rows(table(table(row.get("status")).get("loadBalancer")).get("ingress"))
    addresses = {
        Origin.CLUSTER: cluster,
        # Skip hostname-only entries, and "Proxy" mode, where packets arrive addressed to a node or pod.
        Origin.LOAD_BALANCER: [
            text(entry.get("ip")) for entry in ingress if entry.get("ip") and entry.get("ipMode") != "Proxy"
        ],
        Origin.EXTERNAL: [text(entry) for entry in _list(spec, "externalIPs")],
    }
    unserved = _unserved(spec)
    is_ours = OTHER_PROXY not in table(meta.get("labels"))
    ports = [(_port_name(entry), _number(entry)) for entry in rows(spec.get("ports"))]
    listens = [
        Listen(VIPKey(name[1], _address(entry), at), name, origin, is_ours and origin not in unserved)
        for origin, named in addresses.items()
        for entry in named
        for name, at in ports
    ]
    left_out = [
        f"{', '.join(addresses[origin])}: {reason}" for origin, reason in unserved.items() if is_ours and addresses[origin]
    ]
    return Service(created, tuple(listens), _persistence(spec), tuple(left_out))


def _unserved(spec: Mapping[str, Any]) -> dict[Origin, str]:
    """Return the origins that get no VIP, with the policy that balancing from anywhere to all endpoints would violate."""
    reasons = {}
    if spec.get("loadBalancerSourceRanges"):
        reasons[Origin.LOAD_BALANCER] = "loadBalancerSourceRanges are set, which IPVS does not check"
    if spec.get("externalTrafficPolicy") == _LOCAL:
        reasons |= dict.fromkeys((Origin.LOAD_BALANCER, Origin.EXTERNAL), "externalTrafficPolicy is Local")
    if spec.get("internalTrafficPolicy") == _LOCAL:
        reasons[Origin.CLUSTER] = "internalTrafficPolicy is Local"
    return reasons


def _persistence(spec: Mapping[str, Any]) -> Persistence | None:
    if spec.get("sessionAffinity") != "ClientIP":
        return None
    seconds = number(table(table(spec.get("sessionAffinityConfig")).get("clientIP")).get("timeoutSeconds"))
    return Persistence(int(seconds or _AFFINITY_SECONDS))


def read_slice(name: Name, row: Mapping[str, Any]) -> Slice:
    """Parse an EndpointSlice, or raise SourceError.

    The deprecated type ``FQDN`` has no defined meaning and gets no endpoints.
    """
    labels = table(table(row.get("metadata")).get("labels"))
    service = Name(name.namespace, text(labels.get(SERVICE_NAME)))
    if row.get("addressType") == "FQDN":
        return Slice(service)
    # Slices of other purposes may have ports without a number.
    ports = {_port_name(entry): _number(entry) for entry in rows(row.get("ports")) if entry.get("port") is not None}
    endpoints = [(_address((_list(entry, "addresses") or [""])[0]), _condition(entry)) for entry in rows(row.get("endpoints"))]
    return Slice(service, ports, tuple(endpoints))


def _condition(endpoint: Mapping[str, Any]) -> Condition:
    """Read ``EndpointConditions``: a missing ``ready`` or ``serving`` is true, and a missing ``terminating`` is false.

    With ``publishNotReadyAddresses`` all endpoints are ready, as intended.
    """
    conditions = table(endpoint.get("conditions"))
    if conditions.get("ready") is not False:
        return Condition.READY
    still_serves = conditions.get("terminating") is True and conditions.get("serving") is not False
    return Condition.LAST_RESORT if still_serves else Condition.NOT_READY


def _port_name(row: Mapping[str, Any]) -> PortName:
    word = text(row.get("protocol")) or "TCP"
    protocol = PROTOCOLS.get(word.lower())
    if protocol is None:
        raise SourceError(f"{word!r:.20} is not a protocol that IPVS balances")
    return text(row.get("name")), protocol


def _list(row: Mapping[str, Any], key: str) -> list[object]:
    value = row.get(key) or []
    if not isinstance(value, list):
        raise SourceError(f"{key} is not a list")
    return value


def _number(row: Mapping[str, Any]) -> int:
    parsed = port(row.get("port"))
    if parsed is None:
        raise SourceError(f"{row.get('port')!r:.20} is not a port")
    return parsed


def _address(value: object) -> str:
    parsed = address(value)
    if parsed is None:
        raise SourceError(f"{value!r:.60} is not an IP address")
    return parsed


# -- answers -----------------------------------------------------------------------------------------------------------


class Page[T](NamedTuple):
    """A page of a list.

    Attributes:
        version: The list's resource version, to watch from.
        rest: The ``continue`` token; empty on the last page.
    """

    updates: Updates[T]
    version: str
    rest: str


def read_page[T](body: bytes, read: Read[T]) -> Page[T]:
    """Parse a list response, or raise SourceError."""
    answer = _json(body)
    meta = table(answer.get("metadata"))
    version, items = text(meta.get("resourceVersion")), answer.get("items") or []
    if not version or not isinstance(items, list):
        raise SourceError("the answer is not a Kubernetes object list")
    return Page(dict(_read(table(entry), read) for entry in items), version, text(meta.get("continue")))


class Event[T](NamedTuple):
    """A watch event.

    Attributes:
        updates: The object that has changed; nothing for a bookmark.
        version: The resource version to resume from.
    """

    updates: Updates[T]
    version: str


class WatchError(SourceError):
    """An ERROR event that ended a watch; ``code`` is its HTTP status."""

    def __init__(self, reason: str, code: int) -> None:
        super().__init__(reason)
        self.code = code


def read_event[T](line: bytes, read: Read[T]) -> Event[T]:
    """Parse a line of a watch.

    Raises:
        WatchError: It is an ERROR event.
        SourceError: It is malformed.
    """
    event = _json(line)
    kind, row = text(event.get("type")), table(event.get("object"))
    version = text(table(row.get("metadata")).get("resourceVersion"))
    if kind == "ERROR":
        raise WatchError(text(row.get("message")) or "the watch has failed", int(number(row.get("code")) or 0))
    if kind not in {"ADDED", "MODIFIED", "DELETED", "BOOKMARK"} or not version:
        raise SourceError("the watch contains a malformed event")
    if kind == "BOOKMARK":
        return Event({}, version)
    name, parsed = _read(row, read)
    return Event({name: None if kind == "DELETED" else parsed}, version)


def status_message(body: str) -> str:
    """Return the message of a ``Status`` response; empty for any other body."""
    try:
        return text(_json(body.encode()).get("message"))
    except SourceError:
        return ""


def _json(body: bytes) -> Mapping[str, Any]:
    try:
        return table(json.loads(body))
    except (ValueError, RecursionError) as error:
        raise SourceError(f"the answer is not JSON: {error}") from None


def _read[T](row: Mapping[str, Any], read: Read[T]) -> tuple[Name, T | Unreadable]:
    meta = table(row.get("metadata"))
    name = Name(text(meta.get("namespace")), text(meta.get("name")))
    if not all(name):
        raise SourceError("an object has no name")
    try:
        return name, read(name, row)
    except SourceError as error:
        return name, Unreadable(str(error))
