"""A VIP with a check, and which of its servers the nodes use."""

from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import Backend
from tests.controller.kernel_rig import API, WEB, vip

PRIMARY = HealthCheck("http", path="/primary")
OTHER = vip(API, 99)
"""For a host that does not define the database."""


def database(*hosts, check=PRIMARY, key=WEB, **settings):
    """A VIP whose servers have no daemon."""
    return vip(key, check=check, **settings).with_backends(Backend(f"10.0.0.{host}", 80) for host in hosts or (11, 12, 13))


def used(*nodes, key=WEB):
    first, *others = ({host for host, weight in node.kernel.weights(key).items() if weight} for node in nodes)
    assert all(other == first for other in others)
    return first
