"""Which of the host's own ports lead to which containers."""

from pyminuteman.sources.docker.own_ports import own_ports
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey


def test_own_ports_are_those_that_lead_to_containers() -> None:
    web = Backend("10.0.0.5", 32768, local=BackendKey("172.17.0.2", 80))
    stopping = Backend("10.0.0.5", 32769, 0, local=BackendKey("172.17.0.3", 80))
    vips = [
        VIP(VIPKey.tcp("11.0.0.1", 80), (web, stopping, Backend("10.0.0.5", 8080))),
        VIP(VIPKey.tcp("11.0.0.2", 80), (web,)),
    ]
    assert own_ports(vips) == (VIP(VIPKey.tcp("10.0.0.5", 32768), (Backend("172.17.0.2", 80),)),)
