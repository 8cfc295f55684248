"""The table that the daemon makes of a VIP."""

from collections.abc import Iterable

from pyminuteman.ipvs import Destination, Service
from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.model import VIP, Backend, VIPSettings
from pyminuteman.vips.resolution import Conditions, Reach, resolve


def as_vip(service: Service, rows: Iterable[Destination]) -> dict[Service, tuple[Destination, ...]]:
    """The desired table for a TCP VIP with the scheduler and flags of this service, and these backends."""
    backends = [Backend(row.address, row.port, row.weight) for row in rows]
    vip = VIP.tcp(service.key.address, service.key.port, backends, VIPSettings(service.scheduler, service.flags))
    return dict(resolve(vip, AddressBook(), Conditions(lambda _agent: Reach.UP)).services)
