"""Reads routes, addresses, conntrack entries and firewall rules of the calling thread's network namespace. Calls block.

The layouts and numbers are those of rtnetlink(7) and ``linux/netfilter/nfnetlink_conntrack.h``.
"""

import json
import socket
import struct
import sys
from contextlib import suppress
from ipaddress import IPv4Interface, IPv6Interface, ip_address, ip_interface
from pathlib import Path
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint, format_address, parse_address
from pyminuteman.host.filter.tool import IPTables, Nft
from pyminuteman.host.kernel_calls import nfnetlink
from pyminuteman.host.kernel_calls.conntrack import open_netfilter
from pyminuteman.host.kernel_calls.netlink import ACKNOWLEDGE, DUMP, NETFILTER, ask, attribute, attributes, request
from pyminuteman.host.trace import iptables_save, nft_listing
from pyminuteman.host.trace.legs import LOOPBACK
from pyminuteman.host.trace.rules import Table

_GET_ADDRESS, _GET_ROUTE = 22, 26
_DESTINATION, _DEVICE, _SOURCE = 1, 4, 7
_LOCAL_ROUTE: Final = 2


class Route(NamedTuple):
    """The device that leads to an address, which is ``lo`` for one of our own, and our address on that way."""

    device: str
    source: str


def route_to(address: str) -> Route | None:
    """What ``ip route get`` shows; None if there is no route, or only one that discards."""
    family, packed = parse_address(address)
    question = struct.pack("BB10x", family, 8 * len(packed)) + attribute(_DESTINATION, packed)
    try:
        (answer,) = request(_GET_ROUTE, ACKNOWLEDGE, question)
        found = attributes(answer, 12)
        index = int.from_bytes(found[_DEVICE], sys.byteorder)
        device = LOOPBACK if answer[7] == _LOCAL_ROUTE else socket.if_indextoname(index)
    except OSError, KeyError:
        return None
    return Route(device, format_address(found[_SOURCE]) if _SOURCE in found else "")


def networks() -> list[tuple[str, IPv4Interface | IPv6Interface]]:
    """Each device with its addresses that are in a network with others. So VIPs are left out."""
    found = []
    for answer in request(_GET_ADDRESS, DUMP, bytes(8)):
        family, length, _, scope, index = struct.unpack_from("=BBBBI", answer)
        packed = attributes(answer, 8).get(1, b"")
        if family in {socket.AF_INET, socket.AF_INET6} and scope == 0 and length < 8 * len(packed):
            with suppress(OSError):  # the device has gone meanwhile
                found.append((socket.if_indextoname(index), ip_interface(f"{ip_address(packed)}/{length}")))
    return found


def translated_port(protocol: int, client: Endpoint, target: Endpoint) -> int | None:
    """The port that replies to a connection are sent to; None if conntrack has no entry.

    An entry is there only if the first packet has passed all hooks (nf_confirm in net/netfilter/nf_conntrack_proto.c).
    """
    question = nfnetlink.get_connection((client.address, client.port), (target.address, target.port), protocol)
    try:
        with open_netfilter(None) as netfilter:
            (answer,) = ask(netfilter, question)
    except OSError:
        return None
    flow = nfnetlink.flow_of(nfnetlink.attributes_of_message(answer))
    return None if flow is None or flow.seen_as is None else flow.seen_as[1]


def firewall(version: int) -> tuple[list[Table], list[str]]:
    """The tables of nftables and of both variants of iptables, and the reasons why some could not be read."""
    tables: list[Table] = []
    failures: list[str] = []
    family = "ip" if version == 4 else "ip6"  # noqa: PLR2004 - IPv4
    usual, legacy, modern = (IPTables(variant, version) for variant in ("", "-legacy", "-nft"))

    def read_iptables(tool: IPTables) -> list[Table]:
        answer = tool.save("-c")
        if not answer.ok:
            failures.append(f"{tool.name}-save: {answer.error}")
        return iptables_save.parse_tables(answer.output, usual.name if tool.program == usual.program else tool.name, version)

    try:
        if Path(f"/proc/thread-self/net/{family}_tables_names").read_text(encoding="ascii"):
            tables += read_iptables(legacy if legacy.program else usual)
    except FileNotFoundError:
        pass  # the legacy tables are not loaded
    except PermissionError:  # a daemon that is not root can still read nftables
        failures.append(f"only root may list the tables of {legacy.name}")
    if not _has_nftables():
        return tables, failures
    # nft cannot show the matches of iptables-nft, so those chains are read with their own tool.
    theirs = read_iptables(modern) if modern.program else []
    skipped = {(family, table.name, base.policy.chain) for table in theirs for base in table.bases}
    answer = Nft().run("-j", "list", "ruleset")
    try:
        return [*tables, *theirs, *nft_listing.parse_tables(json.loads(answer.output), skipped)], failures
    except (ValueError, LookupError, TypeError) as error:
        return [*tables, *theirs], [*failures, f"nft list ruleset: {answer.error or repr(error)}"]


def _has_nftables() -> bool:
    """Whether there is any table (NFT_MSG_GETTABLE). If there is none, two programs need not be started."""
    try:
        return bool(request(10 << 8 | 1, DUMP, bytes(4), protocol=NETFILTER))
    except OSError as error:
        return isinstance(error, PermissionError)  # the programs then report it
