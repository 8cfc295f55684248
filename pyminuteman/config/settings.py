"""The daemon's settings. Sections that belong to a component are defined beside its code. Pure.

The names here are the keys of the files: ``[node] bind`` is ``config.node.bind``. docs/reference/configuration.md is written
from these classes.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Final, Literal

from pyminuteman.addresses import GOSSIP_PORT, Contact, Endpoint
from pyminuteman.api.options import ApiOptions
from pyminuteman.controller.options import NamesConfig, NamespacesConfig, ReconcilerOptions, SourceConfig
from pyminuteman.errors import ConfigurationError
from pyminuteman.health.options import HealthConfig, SourceHealthConfig
from pyminuteman.host.options import HostConfig
from pyminuteman.kv.store import RANGES as LIMITS
from pyminuteman.kv.store import StoreLimits
from pyminuteman.membership.config import RANGES, MembershipConfig
from pyminuteman.parsing.readers import (
    Reader,
    address,
    check_pair,
    contact,
    decimal,
    endpoint,
    many,
    path,
    readers_of,
    setting,
    strings,
    switch,
    text,
    url,
    whole,
    word,
)
from pyminuteman.vips.policy import Policy, Rule

_EVERYWHERE: Final = Endpoint("0.0.0.0", GOSSIP_PORT)  # noqa: S104 - members are reached from elsewhere; that takes a key
_DAY: Final = 86_400
_YEAR: Final = 31_536_000
_FILE: Final = path(optional=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """``[node]``: the identity and addresses of this node."""

    name: str = setting("", text(r".{0,64}", "up to 64 bytes of printable text", max_bytes=64))
    """The node's name in the status and the logs, 1 to 64 bytes of printable text. It must be unique in the cluster. Empty
    means the host's name."""
    bind: Endpoint = setting(_EVERYWHERE, endpoint(GOSSIP_PORT))
    """The address and port at which the node listens for other nodes, over UDP and TCP. If the host has several networks, use
    its address on the one that the hosts share. Port 0 picks a free port."""
    advertise: Endpoint | None = setting(None, endpoint(GOSSIP_PORT, optional=True))
    """The address at which other nodes reach this one. None means the address of ``bind``, or else the address from which this
    host reaches the contacts."""
    addresses: tuple[str, ...] = setting((), many(address))
    """Addresses that count like this node's cluster address: it checks the backends there, treats them as its own for
    ``publish``, and no VIP may use them. Drains and shutdowns cover the host's addresses without this setting."""
    tags: tuple[tuple[str, str], ...] = setting((), strings)
    """Labels for this node, as names and values, which the other nodes see. Together they may have up to 1,024 bytes."""
    state_directory: Path = setting(Path("/var/lib/minuteman"), path())
    """The directory in which the daemon keeps its id, the members that it knows, its copy of the store and the list of services
    that it created. Each daemon needs its own."""
    profile: Literal["lan", "wan", "local"] = setting("lan", word("lan", "wan", "local"))
    """The timing of the membership protocol. Use ``lan`` within a site, ``wan`` between sites, and ``local`` for many nodes on
    one machine. It must be the same on all nodes."""
    realtime: bool = setting(True, switch)
    """Ask for real-time priority for the thread that sends heartbeats, so that a busy host is not taken for dead. The systemd
    unit forbids this unless you install the drop-in ``minuteman.service.d/realtime.conf``. If the request is refused, the
    daemon logs that and runs at normal priority."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfig:
    """``[cluster]``: the cluster that this node belongs to."""

    name: str = setting("minuteman", text(r".{1,64}", "1 to 64 bytes of printable text", max_bytes=64))
    """The cluster's name, 1 to 64 bytes of printable text. Nodes with a different cluster name are ignored."""
    contacts: tuple[Contact, ...] = setting((), many(contact(GOSSIP_PORT)))
    """The members that this node contacts to join. List three that are rarely down, or a DNS name that resolves to some. The
    list may include this node itself, and may be empty on the first node."""
    key_file: Path | None = setting(None, _FILE)
    """The file with the cluster's keys, which ``minuteman keys generate`` creates. It must be readable by the daemon's user
    only. It is required unless ``node.bind`` is a loopback address or ``insecure`` is true."""
    insecure: bool = setting(False, switch)
    """Run without a key although other machines can reach this node. Any of them can then act as any member."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdConfig:
    """``[store.etcd]``: for ``store.engine = "etcd"``."""

    endpoints: tuple[str, ...] = setting((), many(url))
    """The URLs of all members of the etcd cluster, such as ``https://10.0.0.1:2379``."""
    prefix: str = setting("/minuteman/store/", text(r"(?=/*[^/])[!-~]{1,255}", "a prefix such as /minuteman/store/"))
    """The prefix of all keys that the nodes write to etcd. Give each cluster its own."""
    ca: Path | None = setting(None, _FILE)
    """A PEM file with the certificate authorities to trust. None means the system's."""
    cert: Path | None = setting(None, _FILE)
    """A PEM file with the client certificate. It requires ``key``."""
    key: Path | None = setting(None, _FILE)
    """A PEM file with the private key of ``cert``."""
    user: str = setting("", text(r".{0,256}", "the name of a user of etcd"))
    """An etcd user with ``readwrite`` permission on the prefix. It requires ``password_file``."""
    password_file: Path | None = setting(None, _FILE)
    """A file with the user's password. It is read again whenever a new token is needed."""
    token_file: Path | None = setting(None, _FILE)
    """A file with an etcd token, which is read for each request. etcd's tokens expire, so prefer ``user``, with which the
    daemon renews them itself. This key is ignored if ``user`` is set."""

    def __post_init__(self) -> None:
        check_pair(self, "cert", "key")
        check_pair(self, "user", "password_file")


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreConfig:
    """``[store]``: how nodes share their VIPs."""

    engine: Literal["gossip", "etcd"] = setting("gossip", word("gossip", "etcd"))
    """Where the nodes keep their shared state. With ``gossip`` they copy it among themselves, and with ``etcd`` they use an
    existing etcd cluster. It must be the same on all nodes."""
    lease_seconds: float = setting(StoreLimits().lease_seconds, decimal(0, _DAY))
    """How long a node's entries stay in the store after it goes down, 0 to 86,400. Its VIPs outlast that: see "What becomes of
    a host" in docs/cluster.md."""
    etcd: EtcdConfig = field(default_factory=EtcdConfig)
    """How to connect to etcd."""
    limits: StoreLimits = field(default_factory=StoreLimits)
    """The store's size limits, which must be the same on all nodes. Their ``lease_seconds`` is copied from the field above."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "limits", replace(self.limits, lease_seconds=self.lease_seconds))
        if self.engine == "etcd" and not self.etcd.endpoints:
            raise ConfigurationError(None, "engine", '"etcd" needs store.etcd.endpoints, such as ["http://10.0.0.1:2379"]')


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig:
    """``[log]``: what is logged, and in which format."""

    level: Literal["debug", "info", "warning", "error"] = setting("info", word("debug", "info", "warning", "error"))
    """The least severe level that is logged."""
    format: Literal["auto", "text", "json", "journal"] = setting("auto", word("auto", "text", "json", "journal"))
    """The format of log lines. ``auto`` chooses ``journal`` under systemd, and ``text`` otherwise."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Configuration:
    """The whole configuration. Defaults match those of the files, except that a loaded ``ipvs.managed`` is never empty."""

    node: NodeConfig = field(default_factory=NodeConfig)
    membership: MembershipConfig = field(default_factory=MembershipConfig)
    cluster: ClusterConfig = field(default_factory=ClusterConfig)
    store: StoreConfig = field(default_factory=StoreConfig)
    sources: tuple[SourceConfig, ...] = ()
    policy: Policy = field(default_factory=Policy)
    names: NamesConfig = field(default_factory=NamesConfig)
    ipvs: ReconcilerOptions = field(default_factory=ReconcilerOptions)
    health: HealthConfig = field(default_factory=HealthConfig)
    host: HostConfig = field(default_factory=HostConfig)
    namespaces: NamespacesConfig = field(default_factory=NamespacesConfig)
    api: ApiOptions = field(default_factory=ApiOptions)
    log: LogConfig = field(default_factory=LogConfig)

    def __post_init__(self) -> None:
        if self.ipvs.floating != self.host.floating:
            object.__setattr__(self, "ipvs", replace(self.ipvs, floating=self.host.floating))

    def source(self, name: str) -> SourceConfig | None:
        return next((source for source in self.sources if source.name == name), None)

    def health_of(self, source: str) -> SourceHealthConfig:
        """The health check settings of a source."""
        config = self.source(source)
        return self.health if config is None or config.health is None else config.health


SECTIONS: Final[Mapping[str, type]] = {
    "node": NodeConfig,
    "membership": MembershipConfig,
    "cluster": ClusterConfig,
    "store": StoreConfig,
    "store.etcd": EtcdConfig,
    "store.limits": StoreLimits,
    "source": SourceConfig,
    "source.health": SourceHealthConfig,
    "policy": Policy,
    "policy.rule": Rule,
    "names": NamesConfig,
    "ipvs": ReconcilerOptions,
    "health": HealthConfig,
    "host": HostConfig,
    "namespaces": NamespacesConfig,
    "api": ApiOptions,
    "log": LogConfig,
}
"""The class of each table; for ``source`` and ``policy.rule``, of one element."""


def _numbers(kind: type, ranges: Mapping[str, tuple[float, float]]) -> dict[str, Reader]:
    """Readers for a dataclass of numbers that defines its own ranges."""
    return {
        number.name: whole(int(low), int(high)) if isinstance(number.default, int) else decimal(low, high)
        for number in fields(kind)
        for low, high in [ranges.get(number.name, (0, _YEAR))]
    }


KEYS: Final[Mapping[str, dict[str, Reader]]] = {name: readers_of(kind) for name, kind in SECTIONS.items()} | {
    "membership": _numbers(MembershipConfig, {name: (low, high) for name, low, high in RANGES}),
    "store.limits": _numbers(StoreLimits, LIMITS),
}
"""The keys of each table, with their readers."""
del KEYS["store.limits"]["lease_seconds"]  # which is store.lease_seconds
