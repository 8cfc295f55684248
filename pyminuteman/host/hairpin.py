"""Lets a container on a bridge of this host answer itself through a VIP.

With br_netfilter, a reply whose client is on the same bridge is bridged, not routed (br_nf_pre_routing_finish). A bridge sends
nothing back to the port that it came from, unless the port has hairpin mode. Docker sets that only without its proxy.
"""

import socket
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from errno import ENODEV
from struct import Struct
from typing import Final

from pyminuteman.addresses import IPV4, IPV6, format_address
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.containers import STEP
from pyminuteman.host.filter.sets import family_of
from pyminuteman.host.kernel_calls.netlink import ACKNOWLEDGE, DUMP, NESTED, attribute, attributes, request
from pyminuteman.host.sysctls import read_sysctl

_BRIDGE_FILTERS: Final = {4: "net.bridge.bridge-nf-call-iptables", 6: "net.bridge.bridge-nf-call-ip6tables"}

# The numbers and layouts of include/uapi/linux/{netlink,rtnetlink,neighbour,if_link}.h.
_NEIGHBOUR, _LINK, _INDEX = Struct("=BxxxiHBB"), Struct("=BxHiII"), Struct("=I")
_GET_LINK, _SET_LINK, _GET_NEIGHBOURS = 18, 19, 30
_NDA_DST, _NDA_LLADDR, _NDA_MASTER = 1, 2, 9
_IFLA_MASTER, _IFLA_PROTINFO, _IFLA_BRPORT_MODE = 10, 12, 4
_AF_BRIDGE: Final = 7
_NUD_PERMANENT: Final = 0x80
_DISCARD_PORT: Final = 9


def lacks_docker_proxy(backends: Iterable[str]) -> bool:
    """Whether Docker runs with ``userland-proxy = false``. False if that is not known.

    Only then does it let its bridge route loopback addresses (setupLoopbackAddressesRouting in libnetwork). The bridge keeps
    that when the proxy is switched on again, but new containers then lack hairpin mode. Older ones may have outlasted a change
    of the setting, so the newest decides. ``backends`` has the addresses that do not count, because we set their mode.
    """
    try:
        if read_sysctl("net.ipv4.conf.docker0.route_localnet") != "1":
            return False
        bridge = _INDEX.pack(socket.if_nametoindex("docker0"))
        payloads = request(_GET_LINK, DUMP, _LINK.pack(_AF_BRIDGE, 0, 0, 0, 0))
        ours = set(map(_bridge_ports().get, backends))
    except OSError, HostSetupError:
        return False
    links = {_LINK.unpack_from(payload)[2]: attributes(payload, _LINK.size) for payload in payloads}
    ports = {index for index, link in links.items() if link.get(_IFLA_MASTER) == bridge and _IFLA_PROTINFO in link} - ours
    # The kernel numbers devices in the order of their making (dev_new_index).
    return not ports or attributes(links[max(ports)][_IFLA_PROTINFO], 0).get(_IFLA_BRPORT_MODE) == b"\1"


def set_hairpin(containers: Collection[str]) -> frozenset[str]:
    """Switch hairpin mode on for the bridge ports of these addresses, if br_netfilter makes it necessary.

    The mode ends with the port, and so with the container. Returns the addresses whose port the kernel does not know yet. They
    have been sent an empty datagram, so that it learns it from their answer.

    Raises:
        HostSetupError: The kernel refused.
    """
    filtered = {version for version, name in _BRIDGE_FILTERS.items() if read_sysctl(name) == "1"}
    wanted = {address for address in containers if family_of(address) in filtered}
    if not wanted:
        return frozenset()
    try:
        ports = _bridge_ports()
        for port in {ports[address] for address in wanted & ports.keys()}:
            _set_hairpin(port)
    except OSError as error:
        reason = f"a container cannot reach itself through its VIP: hairpin mode cannot be set ({error.strerror or error})"
        raise HostSetupError(STEP, reason, "run as root, or with CAP_NET_ADMIN") from error
    unknown = frozenset(wanted - ports.keys())
    for address in unknown:
        with suppress(OSError), socket.socket(IPV6 if ":" in address else IPV4, socket.SOCK_DGRAM) as probe:
            probe.sendto(b"", socket.MSG_DONTROUTE | socket.MSG_DONTWAIT, (address, _DISCARD_PORT))
    return unknown


def _set_hairpin(port: int) -> None:
    mode = attribute(_IFLA_PROTINFO | NESTED, attribute(_IFLA_BRPORT_MODE, b"\1"))
    try:
        request(_SET_LINK, ACKNOWLEDGE, _LINK.pack(_AF_BRIDGE, 0, port, 0, 0) + mode)
    except OSError as error:
        if error.errno != ENODEV:  # a container may end at any time
            raise


def _bridge_ports() -> dict[str, int]:
    """The index of the bridge port behind which each neighbour is."""
    learnt = {
        (_INDEX.unpack(about[_NDA_MASTER])[0], about[_NDA_LLADDR]): port
        for port, state, about in _neighbours(_AF_BRIDGE)
        if _NDA_MASTER in about and not state & _NUD_PERMANENT
    }
    return {
        format_address(about[_NDA_DST]): learnt[device, about[_NDA_LLADDR]]
        for family in (IPV4, IPV6)
        for device, _, about in _neighbours(family)
        if (device, about.get(_NDA_LLADDR)) in learnt
    }


def _neighbours(family: int) -> Iterator[tuple[int, int, dict[int, bytes]]]:
    for payload in request(_GET_NEIGHBOURS, DUMP, _NEIGHBOUR.pack(family, 0, 0, 0, 0)):
        _, device, state, _, _ = _NEIGHBOUR.unpack_from(payload)
        yield device, state, attributes(payload, _NEIGHBOUR.size)
