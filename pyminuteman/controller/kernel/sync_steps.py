"""The values that the steps of one :mod:`~pyminuteman.controller.kernel.sync` pass on, and its result."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from pyminuteman.controller.kernel.held_back import Losses
from pyminuteman.controller.kernel.ledger import LedgerError
from pyminuteman.ipvs import ApplyReport, IPVSError, Service, ServiceKey, Snapshot
from pyminuteman.ipvs.port_groups import PortGroup

Services = Mapping[Service, tuple[Any, ...]]


@dataclass(frozen=True, slots=True)
class SyncResult:
    """The result of one sync.

    Attributes:
        made: The report on creating new services.
        report: The report on all other changes.
        foreign: Services in our networks that are not ours, and left alone.
        served: Our services that take or still have connections, for the host to announce. The same object while
            unchanged.
        kept: Served services that are not desired.
        leaving: Whether removed services are waiting for the host to withdraw them.
        failure: The error, if the sync was incomplete.
        borrowed: The addresses of the served host ports. They are the host's own.
        table: The kernel's table afterwards.
        groups: The served services that have further ports.
    """

    made: ApplyReport
    report: ApplyReport
    services: int
    destinations: int
    foreign: tuple[ServiceKey, ...] = ()
    served: frozenset[ServiceKey] = frozenset()
    kept: frozenset[ServiceKey] = frozenset()
    leaving: bool = False
    losses: Losses = Losses()  # noqa: RUF009 - it is immutable
    failure: IPVSError | LedgerError | None = None
    borrowed: frozenset[str] = frozenset()
    table: Snapshot = field(default_factory=Snapshot)
    groups: frozenset[PortGroup] = frozenset()


class Part(NamedTuple):
    """The services that a sync covers."""

    desired: Services
    keys: frozenset[ServiceKey] | None = None
    """Their keys, desired or not; None for all."""

    def of(self, table: Snapshot) -> Snapshot:
        return table if self.keys is None else table.restricted(key.packed for key in self.keys)

    def others(self, known: Iterable[ServiceKey]) -> frozenset[ServiceKey]:
        """The keys in ``known`` that are not covered."""
        return frozenset() if self.keys is None else frozenset(known) - self.keys


class Intent(NamedTuple):
    """The planned changes for a part.

    Attributes:
        services: The desired ones, without the foreign ones.
        unrecorded: Those of them that are not in the ledger yet.
        leaving: Our undesired services that the host may still announce. They lose only their destinations.
        in_kernel: The services that the kernel has in the managed networks, ours or not.
    """

    services: Services
    foreign: tuple[ServiceKey, ...]
    unrecorded: list[ServiceKey]
    leaving: Services
    in_kernel: Collection[ServiceKey]
    losses: Losses


class Owned(NamedTuple):
    """The desired services that are ours to write, and the keys of those that belong to another program."""

    services: Services
    foreign: tuple[ServiceKey, ...]
    created: ApplyReport
    failure: IPVSError | LedgerError | None = None


class Outcome(NamedTuple):
    """The keys of a part's services after the table was written."""

    desired: set[ServiceKey]
    in_kernel: set[ServiceKey]
    ours_in_kernel: set[ServiceKey]
    kept_undesired: set[ServiceKey]
    draining: set[ServiceKey]
    served: set[ServiceKey]

    @property
    def awaiting_withdrawal(self) -> set[ServiceKey]:
        """The emptied services, which are removed once the host no longer announces them."""
        return self.ours_in_kernel - self.served
