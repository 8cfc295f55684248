"""Whether Docker runs without its proxy, told from a bridge that is set up as Docker does it."""

import subprocess
from pathlib import Path

import pytest

from pyminuteman.host.hairpin import lacks_docker_proxy
from tests.support.cluster.owned_namespaces import run_lines

pytestmark = pytest.mark.kernel


def add_container(number, hairpin):
    address = f"02:00:00:00:00:{number:02}"
    run_lines(
        [
            f"link add port{number} master docker0 up type veth peer name inside{number}",
            f"link set inside{number} up",
            f"link set port{number} type bridge_slave hairpin {hairpin}",
            f"neighbour add 172.17.0.{number} lladdr {address} dev docker0",
        ]
    )
    subprocess.run(["bridge", "fdb", "add", address, "dev", f"port{number}", "master", "static"], check=True)


def test_the_newest_container_decides_unless_its_mode_is_ours():
    run_lines(["link add docker0 up type bridge", "address add 172.17.0.1/16 dev docker0"])
    add_container(2, "off")
    assert not lacks_docker_proxy([])
    Path("/proc/sys/net/ipv4/conf/docker0/route_localnet").write_text("1")
    add_container(3, "on")
    assert lacks_docker_proxy([]), "a container has outlasted the change"
    add_container(4, "off")
    add_container(5, "on")
    assert not lacks_docker_proxy(["172.17.0.5"]), "the proxy is back"
