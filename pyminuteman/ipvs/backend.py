"""The interface between a table and the kernel, or a double of it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Protocol

from pyminuteman.ipvs.control import KernelInformation, SyncDaemon, SyncRole, Timeouts
from pyminuteman.ipvs.plan import Plan
from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.ipvs.snapshot import Snapshot
from pyminuteman.ipvs.statistics import ServiceStatistics


class TableBackend(Protocol):
    """One IPVS table. Used by one thread at a time.

    :class:`pyminuteman.ipvs.netlink.NetlinkBackend` is the kernel's; :class:`pyminuteman.testing.fake_kernel.FakeKernel` is
    trusted because it passes the same contract suite (``tests/contracts``). A backend may add a ``pack``
    method, as a faster equivalent of :func:`pyminuteman.ipvs.snapshot.pack_table`.
    """

    def read(self, previous: Snapshot | None = None, *, kernel_order: bool = False) -> Snapshot:
        """Read the table, without duplicate rows. Unchanged entries are shared with ``previous``.

        A concurrent removal may hide another row from the dump; rows of ``previous`` that are missing are read again.

        With ``kernel_order``, services and destinations keep the kernel's order. That is for ``export`` only: such a snapshot
        cannot be diffed.
        """
        ...

    def diff(self, current: Snapshot, wanted: Snapshot) -> Plan:
        """As :func:`pyminuteman.ipvs.plan.diff` with everything in scope, faster where the backend can."""
        ...

    def execute(self, plan: Plan, *, stop_on_error: bool = False) -> dict[int, tuple[int, str]]:
        """Carry out the operations in order.

        Returns:
            The positive errno and the kernel's message for each plan index that failed. ENODATA: the answer was
            lost, the outcome is not known. ECANCELED: not tried, because of ``stop_on_error`` or a broken connection.
        """
        ...

    def statistics(self, key: ServiceKey | None = None) -> Mapping[ServiceKey, ServiceStatistics]:
        """Statistics of all services, or of the one with this key (NoSuchService if it does not exist).

        As in :meth:`read`, a concurrent change may hide a destination: an absent one may still have connections.
        """
        ...

    def information(self) -> KernelInformation: ...

    def timeouts(self) -> Timeouts: ...

    def set_timeouts(self, timeouts: Timeouts) -> None:
        """Set the non-zero timeouts."""
        ...

    def sync_daemons(self) -> tuple[SyncDaemon, ...]:
        """The running daemons, master first."""
        ...

    def start_sync_daemon(self, daemon: SyncDaemon) -> None: ...

    def stop_sync_daemon(self, role: SyncRole) -> None: ...

    def connection_lines(self) -> Iterable[str]:
        """The lines of ``/proc/net/ip_vs_conn``."""
        ...

    def close(self) -> None:
        """Close the socket. Further calls are an error."""
        ...
