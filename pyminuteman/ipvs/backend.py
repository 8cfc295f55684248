"""The interface between a table and the kernel, or a double of it, and how to ask either for a scheduler."""

from collections.abc import Iterable, Iterator, Mapping
from errno import ENOENT
from typing import Final, Protocol

from pyminuteman.ipvs import records
from pyminuteman.ipvs.control import KernelInformation, SyncDaemon, SyncRole, Timeouts
from pyminuteman.ipvs.errors import KernelError, kernel_error
from pyminuteman.ipvs.plan import AddService, Plan
from pyminuteman.ipvs.schedulers import scheduler_meant
from pyminuteman.ipvs.service import Service, ServiceKey
from pyminuteman.ipvs.snapshot import Snapshot
from pyminuteman.ipvs.statistics import ServiceStatistics

_NAMES: Final = slice(records.SERVICE_KEY_SIZE, records.SERVICE_KEY_SIZE + 32)
"""The scheduler and the persistence engine in a service's record."""


class TableBackend(Protocol):
    """One IPVS table. Each ``IPVSTable`` makes one call at a time, but reads ``connection_lines`` in a thread of its own.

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


def missing_schedulers(backend: TableBackend, services: Iterable[bytes], *, only_misspelled: bool) -> Iterator[KernelError]:
    """Yield a NoSuchScheduler for each scheduler or engine of these packed services that the kernel lacks. No table changes.

    No list of names can tell, because a kernel may have schedulers of third parties. But ``ip_vs_add_service``
    (``net/netfilter/ipvs/ip_vs_ctl.c``) looks up both names, and loads their modules, before it checks an IPv6 service's
    netmask. So adding a service with the invalid prefix length 0 always fails: with ENOENT if one of them is missing, and with
    EINVAL if not. A kernel without IPVS for IPv6 refuses earlier, and then the names pass.
    """
    for names, record in {record[_NAMES]: record for record in services}.items():
        operation = AddService(service := Service.from_packed(record))
        if only_misspelled and not scheduler_meant(service.scheduler):
            continue
        key = ServiceKey.tcp("2001:db8::ffff", 1)  # for documentation (RFC 3849), so never a real service
        probe = Service.from_packed((key.packed + names).ljust(records.SERVICE_SIZE, b"\0"))
        errno, text = backend.execute(Plan.of([AddService(probe)])).get(0, (0, ""))
        if errno == ENOENT:
            missing = [name for name in (service.scheduler, service.persistence_engine) if name]
            yield kernel_error(errno, operation.command, str(operation), text, names=missing)
