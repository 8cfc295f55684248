"""The daemon's settings. Sections that belong to a component are defined beside its code. Pure.

The names here are the keys of the files: ``[node] bind`` is ``config.node.bind``. docs/reference/configuration.md is written from these classes.
"""

from __future__ import annotations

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
from pyminuteman.plain.readers import (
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

"""The default membership port, UDP and TCP."""
_EVERYWHERE: Final = Endpoint("0.0.0.0", GOSSIP_PORT)  # noqa: S104 - members are reached from elsewhere; that takes a key
_DAY: Final = 86_400
_YEAR: Final = 31_536_000
_FILE: Final = path(optional=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """``[node]``: this node, as the others see it."""

    name: str = setting("", text(r".{0,64}", "up to 64 bytes of printable text", max_bytes=64))
    """A label for people, 1 to 64 bytes of printable text; unique in the cluster. Empty: the host's name."""
    bind: Endpoint = setting(_EVERYWHERE, endpoint(GOSSIP_PORT))
    """Where membership listens, UDP and TCP. With several networks, the address of the one that the hosts share. Port 0: any free
    one."""
    advertise: Endpoint | None = setting(None, endpoint(GOSSIP_PORT, optional=True))
    """Where others reach this node. None: at ``bind``, or at the address that leads to the contacts."""
    addresses: tuple[str, ...] = setting((), many(address))
    """Further addresses of this host: backends there are this node's, and no VIP may be there."""
    tags: tuple[tuple[str, str], ...] = setting((), strings)
    """Names and values for this node, sorted by name; up to 1,024 bytes together."""
    state_directory: Path = setting(Path("/var/lib/minuteman"), path())
    """Id, epoch, known members, the store's entries and the ledger. One for each daemon."""
    profile: Literal["lan", "wan", "local"] = setting("lan", word("lan", "wan", "local"))
    """Constants of membership: ``lan`` within a site, ``wan`` between sites, ``local`` for many nodes on one machine. The same on all
    nodes."""
    realtime: bool = setting(True, switch)
    """Real-time priority for the thread of heartbeats, so that a busy host does not count as dead. If it is refused, the daemon
    logs that and goes on."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfig:
    """``[cluster]``: the cluster that this node belongs to."""

    name: str = setting("minuteman", text(r".{1,64}", "1 to 64 bytes of printable text", max_bytes=64))
    """The cluster's name, 1 to 64 bytes of printable text; nodes of another one are ignored."""
    contacts: tuple[Contact, ...] = setting((), many(contact(GOSSIP_PORT)))
    """Members to join by: three that are seldom down, or a DNS name that leads to some; this node may be among them. None: the
    first node."""
    key_file: Path | None = setting(None, _FILE)
    """The cluster's keys (``minuteman keys generate``), readable by the daemon alone. None is accepted only with a loopback
    ``node.bind`` or with ``insecure``."""
    insecure: bool = setting(False, switch)
    """Run without a key although others can reach this node: any of them can then act as any member."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdConfig:
    """``[store.etcd]``: for ``store.engine = "etcd"``."""

    endpoints: tuple[str, ...] = setting((), many(url))
    """URLs of all members of the etcd cluster, such as ``https://10.0.0.1:2379``."""
    prefix: str = setting("/minuteman/store/", text(r"(?=/*[^/])[!-~]{1,255}", "a prefix such as /minuteman/store/"))
    """Of all keys; a different one for each cluster."""
    ca: Path | None = setting(None, _FILE)
    """Trusted certificates, PEM. None: the system's."""
    cert: Path | None = setting(None, _FILE)
    """The client certificate, PEM; goes with ``key``."""
    key: Path | None = setting(None, _FILE)
    """Its private key, PEM."""
    user: str = setting("", text(r".{0,256}", "the name of a user of etcd"))
    """A user with ``readwrite`` on the prefix; goes with ``password_file``."""
    password_file: Path | None = setting(None, _FILE)
    """A file with the user's password, read for each new token."""
    token_file: Path | None = setting(None, _FILE)
    """A file with a token, read at each request. Ignored with a ``user``, for whom tokens are renewed: those of etcd expire."""

    def __post_init__(self) -> None:
        check_pair(self, "cert", "key")
        check_pair(self, "user", "password_file")


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreConfig:
    """``[store]``: how nodes share their VIPs."""

    engine: Literal["gossip", "etcd"] = setting("gossip", word("gossip", "etcd"))
    """``gossip``: among the members. ``etcd``: in an existing etcd cluster. The same on all nodes."""
    lease_seconds: float = setting(StoreLimits().lease_seconds, decimal(0, _DAY))
    """How long claims of a node that is down stay, 0 to 86,400. Longer than a reboot keeps their order."""
    etcd: EtcdConfig = field(default_factory=EtcdConfig)
    """How etcd is reached."""
    limits: StoreLimits = field(default_factory=StoreLimits)
    """What is held at most. The same on all nodes. Its ``lease_seconds`` is the one above."""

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
    """``auto``: for the journal under systemd, else text."""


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
