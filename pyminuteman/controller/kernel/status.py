"""The status of one managed IPVS table. Pure.

Separate from :mod:`~pyminuteman.controller.status.snapshot`, so that using a reconciler does not import membership.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from pyminuteman.controller.kernel.histogram import SYNC_BOUNDS, Histogram
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.planning.shrinkage import Shrinkage


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelStatus:
    """The sync status of one network namespace. Times are seconds of the epoch; None for never.

    Attributes:
        namespace: Empty for the host's own.
        services: Only ours are counted; likewise ``destinations``.
        last_sync_at: When the last successful sync ended, with or without changes.
        last_queued_at: When a sync was last requested.
        errors: Failure counts by operation and errno name.
        draining: Removed destinations that still keep their connections.
        held: The loss that is held back.
        foreign: Services in our networks that are not ours, and left alone.
        error: Why the last sync failed; empty when it did not.
        sync: How long syncs took, in seconds.
        programming: The time from a source's event to the kernel's acknowledgement, in seconds.
    """

    namespace: str = ""
    services: int = 0
    destinations: int = 0
    last_sync_at: float | None = None
    last_sync_seconds: float | None = None
    last_queued_at: float | None = None
    syncs_total: int = 0
    errors: Mapping[tuple[str, str], int] = field(default_factory=dict)
    draining: int = 0
    held: Shrinkage | None = None
    foreign: tuple[ServiceKey, ...] = ()
    error: str = ""
    sync: Histogram = field(default_factory=lambda: Histogram.of(SYNC_BOUNDS))
    programming: Histogram = field(default_factory=lambda: Histogram.of(SYNC_BOUNDS))

    @property
    def changes_pending(self) -> bool:
        return self.last_queued_at is not None and (self.last_sync_at is None or self.last_queued_at > self.last_sync_at)
