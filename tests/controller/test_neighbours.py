"""Asking a neighbour for its hardware address, on the real kernel."""

from pyminuteman.controller.neighbours import doubt_neighbour
from tests.support.cluster.owned_namespaces import run_command
from tests.support.host_namespaces import own_namespace
from tests.support.tools import tool


def ip(words):
    return run_command([tool("ip"), *words.split()])


def test_the_kernel_asks_a_host_on_the_link_but_not_one_behind_a_router():
    with own_namespace():
        ip("link add near up type veth peer name far")
        ip("link set far up")
        ip("address add 10.0.0.1/24 dev near")
        ip("route add 10.1.0.0/24 via 10.0.0.254")
        for address in ("10.0.0.2", "10.1.0.2", "10.2.0.2"):  # the last has no route
            doubt_neighbour(address)
        assert [line.split()[0] for line in ip("-4 neighbour show dev near").splitlines()] == ["10.0.0.2"]
