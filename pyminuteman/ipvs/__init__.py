"""The kernel's IPVS table: a diff and apply engine over generic netlink.

Start with ``IPVSTable``, which takes a scope, services and destinations::

    web = Service.tcp("203.0.113.1", 80, scheduler="wlc")
    desired = {web: [Destination("10.0.0.5", 8080, weight=2), Destination("10.0.0.6", 8080)]}
    with IPVSTable(scope=Scope.networks("203.0.113.1/32")) as table:
        report = table.converge(desired)

Importing this loads neither the C module nor libnl; opening a table does. Programs import the names of this package, and
``tcp_metrics``. To read the code, begin with ``table``. Each line here uses only those below it:

- ``table`` is the API, and ``converging/`` does its work. ``traffic_history`` keeps the rates that a node reads from it.
- ``drain`` keeps removed destinations for a while, and ``searching/`` finds their connections.
- ``planning/`` makes a plan safe, and settles its races.
- ``backend`` is what a table needs of the kernel, and ``netlink`` provides it. Callers of both take ``turns``.
- ``plan``, ``snapshot``, ``scope``, ``statistics``, ``connections`` and ``control`` are what goes in and comes out.
  ``port_groups`` joins several ports to a service.
  ``ipvsadm`` and ``ipvsadm_parser`` write and read a table as text.
- ``service`` and ``destination`` are the values. They rest on ``records``, ``validation``, ``errors`` and ``schedulers``.
"""

from typing import TYPE_CHECKING

from pyminuteman._util.lazy import lazy_exports

if TYPE_CHECKING:
    from pyminuteman.ipvs.backend import TableBackend as TableBackend
    from pyminuteman.ipvs.connections import Connection as Connection
    from pyminuteman.ipvs.control import KernelInformation as KernelInformation
    from pyminuteman.ipvs.control import SyncDaemon as SyncDaemon
    from pyminuteman.ipvs.control import SyncRole as SyncRole
    from pyminuteman.ipvs.control import Timeouts as Timeouts
    from pyminuteman.ipvs.destination import WEIGHT_MAX as WEIGHT_MAX
    from pyminuteman.ipvs.destination import Destination as Destination
    from pyminuteman.ipvs.destination import ForwardingMethod as ForwardingMethod
    from pyminuteman.ipvs.destination import Tunnel as Tunnel
    from pyminuteman.ipvs.destination import TunnelFlags as TunnelFlags
    from pyminuteman.ipvs.destination import TunnelType as TunnelType
    from pyminuteman.ipvs.drain import DrainPolicy as DrainPolicy
    from pyminuteman.ipvs.errors import ApplyError as ApplyError
    from pyminuteman.ipvs.errors import DestinationExists as DestinationExists
    from pyminuteman.ipvs.errors import InvalidDestinationError as InvalidDestinationError
    from pyminuteman.ipvs.errors import InvalidServiceError as InvalidServiceError
    from pyminuteman.ipvs.errors import IPVSError as IPVSError
    from pyminuteman.ipvs.errors import IPVSUnavailableError as IPVSUnavailableError
    from pyminuteman.ipvs.errors import KernelError as KernelError
    from pyminuteman.ipvs.errors import NoSuchDestination as NoSuchDestination
    from pyminuteman.ipvs.errors import NoSuchScheduler as NoSuchScheduler
    from pyminuteman.ipvs.errors import NoSuchService as NoSuchService
    from pyminuteman.ipvs.errors import NotConverged as NotConverged
    from pyminuteman.ipvs.errors import NotPermitted as NotPermitted
    from pyminuteman.ipvs.errors import OutsideScope as OutsideScope
    from pyminuteman.ipvs.errors import ServiceExists as ServiceExists
    from pyminuteman.ipvs.errors import SnapshotUnstable as SnapshotUnstable
    from pyminuteman.ipvs.errors import TableBusy as TableBusy
    from pyminuteman.ipvs.errors import Unsupported as Unsupported
    from pyminuteman.ipvs.ipvsadm import format_table as format_table
    from pyminuteman.ipvs.ipvsadm_parser import parse_table as parse_table
    from pyminuteman.ipvs.netlink import NetlinkBackend as NetlinkBackend
    from pyminuteman.ipvs.plan import AddDestination as AddDestination
    from pyminuteman.ipvs.plan import AddService as AddService
    from pyminuteman.ipvs.plan import ApplyReport as ApplyReport
    from pyminuteman.ipvs.plan import EditDestination as EditDestination
    from pyminuteman.ipvs.plan import EditService as EditService
    from pyminuteman.ipvs.plan import Flush as Flush
    from pyminuteman.ipvs.plan import Operation as Operation
    from pyminuteman.ipvs.plan import Plan as Plan
    from pyminuteman.ipvs.plan import RemoveDestination as RemoveDestination
    from pyminuteman.ipvs.plan import RemoveService as RemoveService
    from pyminuteman.ipvs.plan import Zero as Zero
    from pyminuteman.ipvs.plan import diff as diff
    from pyminuteman.ipvs.scope import Scope as Scope
    from pyminuteman.ipvs.service import Persistence as Persistence
    from pyminuteman.ipvs.service import Protocol as Protocol
    from pyminuteman.ipvs.service import Service as Service
    from pyminuteman.ipvs.service import ServiceFlags as ServiceFlags
    from pyminuteman.ipvs.service import ServiceKey as ServiceKey
    from pyminuteman.ipvs.snapshot import Desired as Desired
    from pyminuteman.ipvs.snapshot import Features as Features
    from pyminuteman.ipvs.snapshot import Snapshot as Snapshot
    from pyminuteman.ipvs.statistics import Connections as Connections
    from pyminuteman.ipvs.statistics import Counters as Counters
    from pyminuteman.ipvs.statistics import DestinationStatistics as DestinationStatistics
    from pyminuteman.ipvs.statistics import Rates as Rates
    from pyminuteman.ipvs.statistics import ServiceStatistics as ServiceStatistics
    from pyminuteman.ipvs.table import IPVSTable as IPVSTable
else:
    __getattr__, __dir__, __all__ = lazy_exports(
        __name__,
        {
            "backend": "TableBackend",
            "connections": "Connection",
            "control": "KernelInformation SyncDaemon SyncRole Timeouts",
            "destination": "WEIGHT_MAX Destination ForwardingMethod Tunnel TunnelFlags TunnelType",
            "drain": "DrainPolicy",
            "errors": (
                "ApplyError DestinationExists InvalidDestinationError InvalidServiceError IPVSError IPVSUnavailableError "
                "KernelError NoSuchDestination NoSuchScheduler NoSuchService NotConverged NotPermitted OutsideScope "
                "ServiceExists SnapshotUnstable TableBusy Unsupported"
            ),
            "ipvsadm": "format_table",
            "ipvsadm_parser": "parse_table",
            "netlink": "NetlinkBackend",
            "plan": (
                "AddDestination AddService ApplyReport EditDestination EditService Flush Operation Plan RemoveDestination "
                "RemoveService Zero diff"
            ),
            "scope": "Scope",
            "service": "Persistence Protocol Service ServiceFlags ServiceKey",
            "snapshot": "Desired Features Snapshot",
            "statistics": "Connections Counters DestinationStatistics Rates ServiceStatistics",
            "table": "IPVSTable",
        },
    )
