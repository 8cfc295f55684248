"""The desired state: a snapshot of the IPVS services that this host should have. Pure."""

from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from dataclasses import dataclass, field, replace
from itertools import chain

from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.service import Service, ServiceKey
from pyminuteman.vips.claims import Conflict
from pyminuteman.vips.model import BackendKey, VIPKey, VIPName
from pyminuteman.vips.resolution import Exclusion, FailedOpen, Resolution
from pyminuteman.vips.table.held_backends import HeldBackends, as_listed
from pyminuteman.vips.table.name_records import NameRecord
from pyminuteman.vips.table.sorted_map import SortedMap


class AllServices(Mapping[Service, tuple[Destination, ...]]):
    """The services of all VIPs, collected lazily because incremental syncs never need them."""

    __slots__ = ("_all", "_resolutions")

    def __init__(self, resolutions: Mapping[VIPKey, Resolution]) -> None:
        self._resolutions = resolutions
        self._all: dict[Service, tuple[Destination, ...]] | None = None

    def _gathered(self) -> dict[Service, tuple[Destination, ...]]:
        if self._all is None:
            self._all = dict(chain.from_iterable(resolution.services for resolution in self._resolutions.values()))
        return self._all

    def __getitem__(self, service: Service) -> tuple[Destination, ...]:
        return self._gathered()[service]

    def __iter__(self) -> Iterator[Service]:
        return iter(self._gathered())

    def __len__(self) -> int:
        return len(self._gathered())

    def items(self) -> ItemsView[Service, tuple[Destination, ...]]:
        return self._gathered().items()

    def values(self) -> ValuesView[tuple[Destination, ...]]:
        return self._gathered().values()


@dataclass(frozen=True, slots=True)
class DesiredState:
    """An immutable snapshot of the desired table, with its diagnostics."""

    services: Mapping[Service, tuple[Destination, ...]] = field(default_factory=dict)
    """The input for ``converge``, sorted by VIP key."""
    resolutions: Mapping[VIPKey, Resolution] = field(default_factory=dict)
    """Each VIP, with its services and what was left out."""
    names: Mapping[str, NameRecord] = field(default_factory=dict)
    """DNS names, without their zone."""
    conflicts: tuple[Conflict, ...] = ()
    unaddressed: Mapping[VIPName, str] = field(default_factory=dict)
    """Names that lack an address in at least one family, with the reason."""
    unknown: frozenset[ServiceKey | None] = frozenset()
    """Services that an unreadable or invalid source may want. Unless desired otherwise, they stay unchanged in the kernel.
    None in the set stands for every service."""
    dead: frozenset[BackendKey] = frozenset()
    """Backends on dead hosts, claimed or not. They are removed without a drain, so that their clients get an error."""
    dismissed: frozenset[BackendKey] = frozenset()
    """Backends whose claims have recently been dropped on purpose, or that served as a last resort while they were stopping.
    Removing them is not held back."""
    host_ports: Mapping[ServiceKey, VIPKey] = field(default_factory=dict)
    """The open ports of this host, each with the VIP that it leads to. That VIP may be missing."""
    held_back: Mapping[VIPKey, HeldBackends] = field(default_factory=dict)
    """The backends that are here only because their removal is held back."""
    drained_ports: frozenset[ServiceKey] = frozenset()
    """Those of the host ports that are to refuse new clients."""
    own_addresses: frozenset[str] = field(default=frozenset(), compare=False)
    """This host's, which say whose containers it reaches directly."""
    are_ports_cut: bool = False
    """Whether the drained ports lose their connections."""

    def without_held(self) -> DesiredState:
        """The state that the sources ask for."""
        if not self.held_back:
            return self
        assert isinstance(self.resolutions, SortedMap), "only a table holds backends"
        changes = {key: as_listed(self.resolutions[key], held, self.own_addresses) for key, held in self.held_back.items()}
        resolutions = self.resolutions.with_changes(changes)
        return replace(self, services=AllServices(resolutions), resolutions=resolutions, held_back={})

    def may_want(self, key: ServiceKey) -> bool:
        """Whether a service that is not desired may still be wanted, and so must stay."""
        return key in self.unknown or None in self.unknown

    @property
    def is_partial(self) -> bool:
        """Whether there are VIPs whose services were left out."""
        return not isinstance(self.services, AllServices)

    @property
    def exclusions(self) -> Iterator[Exclusion]:
        return chain.from_iterable(resolution.exclusions for resolution in self.resolutions.values())

    @property
    def failed_open(self) -> Iterator[FailedOpen]:
        return chain.from_iterable(resolution.failed_open for resolution in self.resolutions.values())
