"""Joins two network namespaces, and serves in one of them."""

from collections.abc import Mapping
from functools import partial

from pyminuteman.host.setup import HostSetup
from pyminuteman.ipvs import Destination, IPVSTable, Service
from tests.support.host_namespaces import Inside
from tests.support.kernel import ip


def wire(place: Inside, name: str, net: int) -> None:
    """A wire to that namespace: 10.NET.0.1 and fd0NET::1 here, .2 and ::2 there.

    A thread's id names its namespace as a process's does.
    """
    ip(f"link add {name}0 type veth peer name {name}1 netns {place.path.split('/')[4]}", f"link set {name}0 up",
       f"addr add 10.{net}.0.1/24 dev {name}0", f"addr add fd0{net}::1/64 dev {name}0 nodad")  # fmt: skip
    place.run(
        partial(
            ip, f"link set {name}1 up", f"addr add 10.{net}.0.2/24 dev {name}1", f"addr add fd0{net}::2/64 dev {name}1 nodad"
        )
    )


Table = Mapping[Service, list[Destination]]


def serve(setup: HostSetup, table: IPVSTable, desired: Table, theirs: Table | None = None) -> None:
    """As the daemon does it, beside services of others."""
    keys = [service.key for service in desired if service not in (theirs or {})]
    addresses = {key.address for key in keys}
    setup.before_ipvs(addresses, keys)
    table.converge(desired)
    setup.after_ipvs(addresses, keys)
