"""Which VIPs count as sharing a backend."""

from pyminuteman.host.filter.sets import Listed
from pyminuteman.host.filter.shared_backends import describe_sharing
from pyminuteman.ipvs import Destination, ForwardingMethod, Service, Snapshot


def test_only_masqueraded_vips_of_one_protocol_share_a_backend():
    primary = Destination("10.0.0.2", 5432)
    ours = Listed(frozenset({"198.18.0.1"}))
    harmless = {
        Service.tcp("198.18.0.1", 5000): [primary],
        Service.udp("198.18.0.1", 5000): [primary],
        Service.tcp("198.18.0.1", 5432): [Destination("10.0.0.2", 5432, forward=ForwardingMethod.ROUTE)],
        Service.tcp("203.0.113.9", 80): [primary],
    }
    assert describe_sharing(Snapshot.of(harmless), ours) == ""
    drained = {Service.tcp("198.18.0.1", 5001): [Destination("10.0.0.2", 5432, 0)]}
    assert describe_sharing(Snapshot.of(harmless | drained), ours).endswith(": tcp 198.18.0.1:5000, tcp 198.18.0.1:5001")
