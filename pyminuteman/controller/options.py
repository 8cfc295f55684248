"""The controller's configuration sections: ``[[source]]``, ``[names]``, ``[ipvs]`` and ``[namespaces]``. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field
from ipaddress import ip_network
from pathlib import Path
from typing import Final, Literal

from pyminuteman.addresses import IPV4, IPV6, Endpoint
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.ipvs import Scope, Timeouts
from pyminuteman.ipvs.control import TIMEOUT_MAX_SECONDS
from pyminuteman.plain import typed
from pyminuteman.plain.readers import (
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
from pyminuteman.vips.allocation import IPV4_RANGE, IPV6_RANGE, AddressRange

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
    """Its name in policy, status and ``PUT /v1/sources/NAME``: 1 to 64 letters, digits, ``.``, ``_`` and ``-``. Unique."""
    place: str = field(metadata={"reader": text(r".{1,8192}", "KIND:PLACE, such as file:/etc/minuteman/vips.d")})
    """``KIND:PLACE?OPTIONS``; ``push:`` for documents sent to ``PUT /v1/sources/NAME``."""
    publish: Publish = setting("all", word("all", "own", "none"))
    """What other nodes learn: ``all``; ``own``, the backends on this host, when every node has the source; or ``none``, it is for
    this node's kernel only."""
    on_silence: Literal["keep", "withdraw"] = setting("keep", word("keep", "withdraw"))
    """Keep or withdraw its VIPs after ``silence_seconds`` of failure. ``withdraw`` only where wrong VIPs are worse than none."""
    silence_seconds: float = setting(SILENCE_SECONDS, decimal(1, _YEAR))
    """How long a source may fail before it counts as silent, 1 to 31,536,000."""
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
    """``[names]``: addresses and DNS names of named VIPs. The same on all nodes, but for ``dns_bind`` and ``forward``."""

    ipv4_range: AddressRange | None = setting(IPV4_RANGE, _range(IPV4))
    """``LOW-HIGH``, without the last one. Choose 10.x or 198.18.0.0/15 where the Internet's 11.0.0.0/8 is needed. None: names have no
    IPv4 address."""
    ipv6_range: AddressRange | None = setting(IPV6_RANGE, _range(IPV6))
    """The same for IPv6."""
    zone: str = setting("l4lb.minuteman", host_name)
    """A further DNS zone beside ``l4lb.minuteman.internal``, in lower case and without a final dot. ``foo.marathon`` is
    ``foo.marathon.ZONE`` in both."""
    dns_bind: Endpoint | None = setting(None, endpoint(53, optional=True))
    """Where the DNS server listens, UDP and TCP; port 53 by default. None: there is no server."""
    forward: bool = setting(False, switch)
    """Whether that server passes queries for other names on to the resolvers of ``/etc/resolv.conf``, so that containers need no
    other. It does so only for clients with private addresses, and not for this host itself."""

    @property
    def ranges(self) -> tuple[AddressRange, ...]:
        return tuple(addresses for addresses in (self.ipv4_range, self.ipv6_range) if addresses is not None)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReconcilerOptions:
    """``[ipvs]``: what the daemon may do to the kernel's table."""

    managed: tuple[str, ...] = setting((), many(network))
    """Networks whose services this daemon may change. Default: those of ``[names]`` and of the policy's ``vip_networks``."""
    exclude: tuple[str, ...] = setting((), many(network))
    """Networks within them that it never touches."""
    adopt: Literal["no", "desired", "everything"] = setting("no", word("no", "desired", "everything"))
    """Managed services that the ledger does not have: leave them alone (``no``), or, for migration, take over those that are wanted
    (``desired``), or all, and remove the unwanted (``everything``)."""
    max_loss_percent: float = setting(50.0, decimal(0, 100))
    """A change that would remove more of our services or backends is held back until it is confirmed, 0 to 100. 100: never."""
    audit_seconds: float = setting(60.0, decimal(1, _DAY))
    """Between two comparisons with the whole kernel table, 1 to 86,400."""
    drain_seconds: float = setting(60.0, decimal(0, _DAY))
    """How long a removed backend keeps its connections, 0 to 86,400, unless its VIP sets ``drain``."""
    on_exit: Literal["keep", "drain", "flush"] = setting("keep", word("keep", "drain", "flush"))
    """When the daemon ends, services stay (``keep``: a restart disturbs nobody), get no new connections (``drain``), or are removed
    (``flush``)."""
    min_interval_seconds: float = setting(0.0, decimal(0, 60))
    """Least time between two changes of the kernel, 0 to 60. Bursts are joined in any case; above 0 repairs take longer."""
    tcp_timeout_seconds: int = setting(0, whole(0, TIMEOUT_MAX_SECONDS))
    """When the kernel forgets an established TCP connection without packets. 0 leaves the kernel's setting, 900 by default. This
    and the next two apply to all services of the host, also those of others."""
    tcp_fin_timeout_seconds: int = setting(0, whole(0, TIMEOUT_MAX_SECONDS))
    """The same after a FIN; 120."""
    udp_timeout_seconds: int = setting(0, whole(0, TIMEOUT_MAX_SECONDS))
    """The same for UDP; 300. For short exchanges such as DNS: 5 to 30."""
    unnamed_drain_seconds: float | None = None
    """``drain_seconds`` for services of ours that nothing has named since the start; None: the same."""
    scope: Scope | None = None
    """The services that may be ours, in place of ``managed`` and ``exclude``."""
    services: Scope = field(init=False, repr=False, compare=False)
    """The services that may be ours, whichever way that was set."""

    def __post_init__(self) -> None:
        networks = Scope.networks(*self.managed) if self.managed else Scope.services(())
        within = networks - Scope.networks(*self.exclude) if self.exclude else networks
        object.__setattr__(self, "services", self.scope or within)

    @property
    def timeouts(self) -> Timeouts:
        return Timeouts(self.tcp_timeout_seconds, self.tcp_fin_timeout_seconds, self.udp_timeout_seconds)

    @property
    def has_ipv6(self) -> bool:
        """Whether VIPs may be IPv6."""
        return any(":" in network for network in self.managed)


@dataclass(frozen=True, slots=True, kw_only=True)
class NamespacesConfig:
    """``[namespaces]``: network namespaces whose kernels get the table too."""

    directory: Path | None = setting(None, path(optional=True))
    """A directory where namespaces are mounted (``/run/netns``), or whose files hold their paths (``/var/run/dcos/cni/l4lb``); at
    most 256. Needs CAP_SYS_ADMIN. None: the host's own only."""
