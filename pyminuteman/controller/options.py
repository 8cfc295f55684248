"""The controller's configuration sections: ``[[source]]``, ``[names]``, ``[ipvs]`` and ``[namespaces]``. Pure."""

from dataclasses import dataclass, field
from ipaddress import ip_network
from pathlib import Path
from typing import Final, Literal

from pyminuteman.addresses import IPV4, IPV6, Endpoint
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.ipvs import Scope, Timeouts
from pyminuteman.ipvs.control import TIMEOUT_MAX_SECONDS
from pyminuteman.parsing import typed
from pyminuteman.parsing.readers import (
    Reader,
    decimal,
    endpoint,
    host_name,
    many,
    network,
    parsed,
    path,
    setting,
    switch,
    text,
    whole,
    word,
)
from pyminuteman.vips.naming.allocation import IPV4_RANGE, IPV6_RANGE, AddressRange

Publish = Literal["all", "own", "none"]
"""How much of a source is published: everything, the backends on this host, or nothing (it applies to this node only)."""
SILENCE_SECONDS: Final = 300.0
_DAY: Final = 86_400
_YEAR: Final = 31_536_000
_NAME: Final = text(
    r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}", "1 to 64 letters, digits, dots, dashes and underscores, a letter or digit first"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceConfig:
    """``[[source]]``: where VIPs come from."""

    name: str = field(metadata={"reader": _NAME})
    """A unique name for the source, which appears in policy rules, the status and ``PUT /v1/sources/NAME``: 1 to 64 letters,
    digits, ``.``, ``_`` and ``-``."""
    place: str = field(repr=False, metadata={"reader": text(r".{1,8192}", "KIND:PLACE, such as file:/etc/minuteman/vips.d")})
    """The kind and location of the source, as ``KIND:PLACE?OPTIONS``. Use ``push:`` for documents that you send to ``PUT
    /v1/sources/NAME``."""
    publish: Publish = setting("all", word("all", "own", "none"))
    """Which of the source's backends this node publishes to the others. ``all`` publishes everything, unless three other
    nodes already publish the same reading of a registry. ``own`` publishes only the backends on this host. With ``none``, only
    this node uses the source."""
    on_silence: Literal["keep", "withdraw"] = setting("keep", word("keep", "withdraw"))
    """Whether to keep or withdraw the source's VIPs after it has failed for ``silence_seconds``. Choose ``withdraw`` only if
    outdated VIPs are worse than none."""
    silence_seconds: float = setting(SILENCE_SECONDS, decimal(1, _YEAR))
    """How long the source may fail before ``on_silence`` applies, 1 to 31,536,000."""
    health: SourceHealthConfig | None = None
    """Its own checks, whole: what ``[source.health]`` leaves open is taken from ``[health]``. None: as in ``[health]``."""

    @property
    def kind(self) -> str:
        """The part of ``place`` before the colon, spelled as in :data:`pyminuteman.sources.options.KINDS`."""
        return typed.word(self.place.partition(":")[0])

    @property
    def is_pushed(self) -> bool:
        """Whether its state is pushed through the API."""
        return self.place == "push:"


def _range(family: int) -> Reader:
    """A reader for ``LOW-HIGH`` or a network of that family."""

    def parse(text: str) -> AddressRange:
        ends = ip_network(text) if "/" in text else text.partition("-")[::2]
        made = AddressRange.parse(str(ends[0]).strip(), str(ends[-1]).strip())
        if made.family != family:
            raise ValueError(text)
        return made

    accepted = "LOW-HIGH, two addresses of its family, the lower one first, or empty"
    return parsed(parse, "LOW-HIGH", accepted, optional=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class NamesConfig:
    """``[names]``: addresses and DNS names of named VIPs.

    All nodes need the same values, except for ``dns_bind`` and ``forward``.
    """

    ipv4_range: AddressRange | None = setting(IPV4_RANGE, _range(IPV4))
    """The IPv4 addresses that named VIPs get, as ``LOW-HIGH``. ``HIGH`` itself is not used. If ``ipvs.managed`` has 11.0.0.0/8
    and not all of the default range, names get addresses from that network. None means that names get no IPv4 address."""
    ipv6_range: AddressRange | None = setting(IPV6_RANGE, _range(IPV6))
    """The IPv6 addresses that named VIPs get, in the same form."""
    zone: str = setting("l4lb.minuteman", host_name)
    """A second DNS zone that is served beside ``l4lb.minuteman.internal``. Write it in lower case and without a final dot. The
    VIP ``foo.marathon`` has the name ``foo.marathon.ZONE`` in both zones."""
    dns_bind: Endpoint | None = setting(None, endpoint(53, optional=True))
    """The address at which the DNS server listens, over UDP and TCP. The default port is 53. None turns the server off."""
    forward: bool = setting(False, switch)
    """Whether the DNS server forwards queries for other names to the resolvers in ``/etc/resolv.conf``, so that containers need
    no second server. It does so only for clients with private addresses, and not for this host itself."""

    @property
    def ranges(self) -> tuple[AddressRange, ...]:
        return tuple(addresses for addresses in (self.ipv4_range, self.ipv6_range) if addresses is not None)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReconcilerOptions:
    """``[ipvs]``: what the daemon may do to the kernel's table."""

    managed: tuple[str, ...] = setting((), many(network))
    """The networks in which the daemon may create, change and remove IPVS services. The default is the ranges of ``[names]``
    and the policy's ``vip_networks``, and also 11.0.0.0/8 unless you set ``names.ipv4_range``. The addresses of
    ``host.floating`` are always managed."""
    exclude: tuple[str, ...] = setting((), many(network))
    """Parts of the managed networks that the daemon never touches."""
    adopt: Literal["no", "desired", "everything"] = setting("no", word("no", "desired", "everything"))
    """What to do with services in the managed networks that the daemon did not create. ``no`` leaves them alone. For a
    migration, ``desired`` takes over those that match a VIP, and ``everything`` also removes those that match none."""
    max_loss_percent: float = setting(50.0, decimal(0, 100))
    """The largest share of the daemon's services or backends that one change may remove, 0 to 100. A larger change is held back
    until you run ``minuteman confirm``. With 100, nothing is held back. If you leave this key out, the limit does not apply to
    files, pushed documents and ``set_vips``. If you set it, even to 50, it applies to all sources."""
    audit_seconds: float = setting(60.0, decimal(1, _DAY))
    """How often the daemon reads the whole kernel table to repair changes by other programs, 1 to 86,400."""
    drain_seconds: float = setting(60.0, decimal(0, _DAY))
    """How long a removed backend keeps its open connections, 0 to 86,400. A VIP's own ``drain`` setting overrides this."""
    on_exit: Literal["keep", "drain", "flush"] = setting("keep", word("keep", "drain", "flush"))
    """What happens to the daemon's services when it exits. With ``keep`` they stay, so a restart disturbs no client. With
    ``drain`` they get no new connections, and with ``flush`` they are removed."""
    min_interval_seconds: float = setting(0.0, decimal(0, 60))
    """The minimum time between two updates of the kernel table, 0 to 60. Bursts of changes are combined even with 0, and a
    higher value delays the reaction to failures."""
    tcp_timeout_seconds: int = setting(0, whole(0, TIMEOUT_MAX_SECONDS))
    """How long the kernel remembers an idle established TCP connection. With 0, the host's set-up raises the kernel's default
    of 900 to outlast TCP's keepalives, unless another program uses IPVS. All three timeouts apply to every IPVS service of the
    host, including those of other programs."""
    tcp_fin_timeout_seconds: int = setting(0, whole(0, TIMEOUT_MAX_SECONDS))
    """How long the kernel remembers a TCP connection after a FIN. 0 keeps the kernel's setting, which is 120 by default."""
    udp_timeout_seconds: int = setting(0, whole(0, TIMEOUT_MAX_SECONDS))
    """How long the kernel remembers an idle UDP flow. 0 keeps the kernel's setting, which is 300 by default. Short exchanges
    such as DNS need only 5 to 30."""
    guards_orders: bool = field(default=False, compare=False)
    """Whether ``max_loss_percent`` also applies to files and pushed documents, because somebody has set it."""
    unnamed_drain_seconds: float | None = None
    """``drain_seconds`` for services of ours that nothing has named since the start; None: the same."""
    scope: Scope | None = None
    """The services that may be ours, in place of ``managed`` and ``exclude``."""
    floating: tuple[str, ...] = ()
    """A copy of ``host.floating``. These addresses are managed too."""
    services: Scope = field(init=False, repr=False, compare=False)
    """The services that may be ours, whichever way that was set."""

    def __post_init__(self) -> None:
        networks = Scope.networks(*self.networks) if self.networks else Scope.services(())
        within = networks - Scope.networks(*self.exclude) if self.exclude else networks
        object.__setattr__(self, "services", self.scope or within)

    @property
    def networks(self) -> tuple[str, ...]:
        """The managed networks, and the floating addresses."""
        return (*self.managed, *self.floating)

    @property
    def timeouts(self) -> Timeouts:
        return Timeouts(self.tcp_timeout_seconds, self.tcp_fin_timeout_seconds, self.udp_timeout_seconds)

    @property
    def has_ipv6(self) -> bool:
        """Whether VIPs may be IPv6."""
        return any(":" in network for network in self.networks)


@dataclass(frozen=True, slots=True, kw_only=True)
class NamespacesConfig:
    """``[namespaces]``: other network namespaces that also get the IPVS table."""

    directory: Path | None = setting(None, path(optional=True))
    """A directory of up to 256 network namespaces that also get the table. Each entry is a mounted namespace, as in
    ``/run/netns``, or a file with the path of one, as in ``/var/run/dcos/cni/l4lb``. This needs CAP_SYS_ADMIN. None means that
    only the host's own namespace gets the table."""
