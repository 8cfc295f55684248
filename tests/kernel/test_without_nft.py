"""A host without the program nft goes on with iptables, and its status says what that costs."""

from pathlib import Path

import pytest

from pyminuteman import VIP, Backend, open_node
from pyminuteman.host.filter.firewall import engines_with_rules
from pyminuteman.host.sysctls import read_sysctl
from tests.support.packet_filters import host_with
from tests.support.waiting import until

pytestmark = pytest.mark.kernel

SETTINGS = {"ipvs": {"managed": ["198.18.0.0/15"]}}


def vips(*server_ports: int) -> list[VIP]:
    return [VIP.udp("198.18.0.1", port, [Backend("10.0.0.5", to)]) for port, to in enumerate(server_ports, 5000)]


def test_the_status_names_nft_and_the_vips_that_share_a_backend_until_its_advice_is_taken(tmp_path: Path) -> None:
    def problems() -> list[str]:
        return [problem.text for problem in node.status().problems if problem.kind == "host"]

    with host_with("iptables-nft"), open_node(state_directory=tmp_path, settings=SETTINGS) as node:
        node.set_vips(vips(80, 81))
        (missing,) = problems()
        assert "there is no nft on this machine; apt-get install nftables" in missing
        assert (list(engines_with_rules(None)), read_sysctl("net.ipv4.vs.conntrack")) == (["iptables"], "1")
        node.set_vips(vips(80, 80))
        until(lambda: "share a backend: udp 198.18.0.1:5000, udp 198.18.0.1:5001. Install" in str(problems()), problems)
        node.set_vips(vips(80, 81))
        until(lambda: problems() == [missing], problems)
    with open_node(state_directory=tmp_path, settings=SETTINGS) as node:
        node.set_vips(vips(80, 80))
        assert (problems(), list(engines_with_rules(None))) == ([], ["nft"])
