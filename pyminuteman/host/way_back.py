"""Lets a container on a bridge of this host answer the host's other containers, and itself, through a VIP.

IPVS sends to such a container's own address, because its packets do not pass the engine's port mapping. The request leaves as the
host's own packet and always arrives. The reply is forwarded, and two things stop it:

1. Docker before 28 drops all that goes from one of its bridges to another (libnetwork/drivers/bridge/setup_ip_tables_linux.go).
   An ``accept`` in another table cannot undo that, so our rule is in DOCKER-USER, the chain that Docker leaves to others.
2. With br_netfilter, a reply whose client is on the same bridge is bridged, not routed (br_nf_pre_routing_finish). A bridge sends
   nothing back to the port that it came from, unless the port has hairpin mode. Docker sets that only without its proxy.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterator
from contextlib import suppress
from errno import ENODEV
from struct import Struct
from typing import Final

from pyminuteman.addresses import IPV4, IPV6, canonical_address, format_address
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filtering import family_of
from pyminuteman.host.iptables_rules import COMMENT, parse_saved
from pyminuteman.host.netlink import ACKNOWLEDGE, DUMP, NESTED, attribute, attributes, request
from pyminuteman.host.sysctls import read_sysctl
from pyminuteman.host.tools import run

STEP: Final = "containers"
_CHAIN: Final = "DOCKER-USER"
_SINCE_28: Final = "DOCKER-FORWARD"
"""A Docker with this chain accepts established connections before it isolates."""
_TOOL: Final = {4: "iptables", 6: "ip6tables"}
_ISOLATED: Final = "with Docker before 28, containers cannot reach a VIP's backends in other networks of this host"

# The numbers and layouts of include/uapi/linux/{netlink,rtnetlink,neighbour,if_link}.h.
_NEIGHBOUR, _LINK, _INDEX = Struct("=BxxxiHBB"), Struct("=BxHiII"), Struct("=I")
_SET_LINK, _GET_NEIGHBOURS = 19, 30
_NDA_DST, _NDA_LLADDR, _NDA_MASTER = 1, 2, 9
_IFLA_PROTINFO, _IFLA_BRPORT_MODE = 12, 4
_AF_BRIDGE: Final = 7
_NUD_PERMANENT: Final = 0x80
_DISCARD_PORT: Final = 9


def accept_replies(vips: Collection[str], version: int, netns: str | None = None) -> bool:
    """Have DOCKER-USER accept the replies of exactly these VIP addresses; return whether anything changed.

    Raises:
        HostSetupError: The rules are needed, or may be, and cannot be written.
    """
    found = _docker_chains(version, netns, is_needed=bool(vips))
    if found is None:
        return False
    tool, rules, is_isolating = found
    ours = {
        canonical_address(rule.partition("--ctorigdst ")[2].split()[0].partition("/")[0]): rule
        for rule in rules
        if "--ctorigdst " in rule and f"--comment {COMMENT} " in rule
    }
    wanted = set(vips) if is_isolating else set()
    lines = [f"-D {_CHAIN} {rule}" for vip, rule in ours.items() if vip not in wanted]
    lines += [f"-I {_CHAIN} {_rule(vip)}" for vip in sorted(wanted - ours.keys())]
    if lines:
        answer = run([f"{tool}-restore", "-w", "5", "--noflush"], stdin="\n".join(["*filter", *lines, "COMMIT\n"]), netns=netns)
        if not answer.ok:
            raise HostSetupError(STEP, f"{_ISOLATED}: {tool} refuses our rule in {_CHAIN} ({answer.error})")
    return bool(lines)


def _rule(vip: str) -> str:
    return (
        f"-m conntrack --ctstate RELATED,ESTABLISHED --ctorigdst {vip} --ctdir REPLY -m comment --comment {COMMENT} -j ACCEPT"
    )


def _docker_chains(version: int, netns: str | None, *, is_needed: bool) -> tuple[str, list[str], bool] | None:
    """The iptables that Docker uses, the rules of DOCKER-USER, and whether Docker drops replies; None without that chain."""
    answers = []
    # Naming a table would load it, so that is done only with the host's own choice of iptables.
    for variant, words in (("", ["-t", "filter"] * is_needed), ("-nft", []), ("-legacy", [])):
        tool = f"{_TOOL[version]}{variant}"
        answers.append(run([f"{tool}-save", *words], netns=netns))
        chains = parse_saved(answers[-1].output).get("filter", {})
        if _CHAIN in chains:
            return tool, chains[_CHAIN], _SINCE_28 not in chains
    if is_needed and not answers[0].ok and _may_isolate(version, is_installed=answers[0].code != 127):  # noqa: PLR2004 - see Answer
        hint = "install iptables; iptables-legacy also needs CAP_NET_RAW, which the drop-in iptables.conf gives"
        raise HostSetupError(STEP, f"{_ISOLATED}: Docker's rules cannot be read ({answers[0].error})", hint)
    return None


def _may_isolate(version: int, *, is_installed: bool) -> bool:
    """Whether there are signs of Docker's rules, when iptables cannot show them."""
    family = "ip" if version == 4 else "ip6"  # noqa: PLR2004 - IPv4
    has_chain, is_new = (run(["nft", "list", "chain", family, "filter", chain]).ok for chain in (_CHAIN, _SINCE_28))
    has_bridge = family == "ip" and any(name == "docker0" for _, name in socket.if_nameindex())
    return not is_new and (has_chain or (is_installed and has_bridge))


def set_hairpin(containers: Collection[str]) -> frozenset[str]:
    """Switch hairpin mode on for the bridge ports of these addresses, if br_netfilter makes it necessary.

    The mode ends with the port, and so with the container. Returns the addresses whose port the kernel does not know yet. They
    have been sent an empty datagram, so that it learns it from their answer.

    Raises:
        HostSetupError: The kernel refused.
    """
    filtered = {version for version, tool in _TOOL.items() if read_sysctl(f"net.bridge.bridge-nf-call-{tool}") == "1"}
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
