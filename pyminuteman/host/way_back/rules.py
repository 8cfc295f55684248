"""The table ``inet minuteman_clients``, as text for nft(8). Pure.

All of the host's packets pass some of its hooks, and leave them after a few cheap tests. Those come after ``mangle``, where
other programs replace whole marks. In output they also come after IPVS, so that its packets pass only once. The table is apart
from the others, so that 0.11.0 takes no notice of it.

**On the holder**, the first NAT chain that maps a connection wins (nf_nat_inet_fn in net/netfilter/nf_nat_core.c). So ``keep``
maps a source to itself, just before the chain that would masquerade it. Without a daemon nobody would notice that a host has
lost its rules, so the default holds only while the daemon renews the set ``lease``.

**On the server's host**, each request sets the connection's mark again, because a UDP flow outlives a move of the address.
A reply that is forwarded gets the bit ``OURS`` only just before it is routed. A firewall's reverse path filter
(``fib saddr . mark . iif``) would otherwise look its source up in our routing table, and drop it.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from pyminuteman.addresses import canonical_address
from pyminuteman.host.way_back.plan import IN_TRANSIT, KEPT, MASK, NARROW, OURS, PROBE_PORT, SIGN, Plan, mark_of, version_of

TABLE: Final = "minuteman_clients"
REMOVAL: Final = f"add table inet {TABLE}\ndelete table inet {TABLE}\n"
LEASE_SECONDS: Final = 30
"""Longer than a host keeps a floating address without its daemon, and than that daemon then takes to start."""
_IP: Final = {4: "ip", 6: "ip6"}
_TTL: Final = {4: "ip ttl", 6: "ip6 hoplimit"}
_ICMP: Final = {4: "icmp", 6: "icmpv6"}
_HOOKS: Final = {
    "prerouting": "filter hook prerouting priority -140",
    "before_routing": "filter hook prerouting priority 150",
    "output": "route hook output priority -96",
    "input": "nat hook input priority 99",
    "postrouting": "nat hook postrouting priority 99",
}
_INNER_DEVICES: Final = ("lo", "docker*", "br-*", "veth*", "cni*", "podman*", "nomad", "virbr*", "lxc*", "lxdbr*", "cali*")
"""Those of this host's containers and machines. Other hosts may have the same addresses there."""
_IPV6_HEADERS_BYTES: Final = 60
"""``rt mtu`` is a route's MTU without the headers of IP and TCP (get_tcpmss in net/netfilter/nft_rt.c)."""
_NUMBER_BITS: Final = MASK & ~(OURS | IN_TRANSIT | NARROW)
_HAS_HELPER: Final = 1 << 13
"""IPS_HELPER in include/uapi/linux/netfilter/nf_conntrack_common.h."""
_IS_MARKED: Final = f"ct mark & {OURS | IN_TRANSIT | NARROW:#x} == {OURS:#x}"
_IS_KEPT: Final = f"ct mark & {MASK:#x} == {KEPT:#x}"
_OTHER_BITS: Final = f"{~MASK & 0xFFFF_FFFF:#x}"

type _Chains = dict[str, list[str]]


def install(plan: Plan) -> str:
    """Input that creates or updates the table. It removes no hook, because that would drop all queued packets of the host."""
    table = f"inet {TABLE}"
    lease = f"type nf_proto; flags dynamic,timeout; timeout {LEASE_SECONDS}s; size 8;"
    lines = [f"add table {table}", f"add set {table} lease {{ {lease} }}"]
    for name, kind, elements in _sets(plan):
        lines += [f"add set {table} {name} {{ {kind}; }}", f"flush set {table} {name}"]
        if elements:
            lines.append(f"add element {table} {name} {{ {', '.join(elements)} }}")
    chains = _for_holding(plan) | _for_arrivals(plan) | _for_replies(plan)
    for name in chains:
        hook = f" {{ type {_HOOKS[name]}; }}" if name in _HOOKS else ""
        lines += [f"add chain {table} {name}{hook}", f"flush chain {table} {name}"]
    for name, rules in chains.items():
        lines += [f"add rule {table} {name} {rule}" for rule in rules]
    return "".join(f"{line}\n" for line in lines)


def outline(listing: Mapping[str, Any]) -> list[object]:
    """The parts of a listing (``nft -j list table``) that only a change of the table changes."""
    return [item for item in listing["nftables"] if "metainfo" not in item and item.get("set", {}).get("name") != "lease"]


def returning_in(listing: Mapping[str, Any]) -> frozenset[str]:
    """:attr:`Plan.returning`, as a listing has it."""
    found: set[str] = set()
    for item in listing["nftables"]:
        if item.get("set", {}).get("name", "").startswith("tcp_hosts"):
            found.update(map(canonical_address, item["set"].get("elem", ())))
    return frozenset(found)


def _sets(plan: Plan) -> Iterator[tuple[str, str, list[str]]]:
    nodes = {address for neighbour in plan.neighbours for address in (neighbour.offer.gateway, *neighbour.offer.addresses)}
    named = {"nodes": nodes, "tcp_hosts": plan.returning, "udp_hosts": plan.returning_udp, "containers": plan.containers}
    for version, ip in _IP.items():
        for name, addresses in named.items():  # see _address_type in nft_table.py for "typeof"
            yield f"{name}{version}", f"typeof {ip} daddr", _of_version(addresses, version)
        ports = sorted(port for port in plan.insisting if version_of(port.address) == version)
        begin = f"type ipv{version}_addr . inet_proto"
        yield f"elsewhere{version}", f"{begin} . ipv{version}_addr; flags interval", _elsewhere(plan, version)
        yield f"insisting{version}", f"{begin} . inet_service; flags interval", [" . ".join(port) for port in ports]


def _elsewhere(plan: Plan, version: int) -> list[str]:
    """A server's address and protocol, and the clients that it cannot serve with their own addresses."""
    offers = {address: neighbour.offer for neighbour in plan.neighbours for address in neighbour.offer.addresses}
    return [
        f"{address} . {protocol} . {network}"
        for address in _of_version(offers, version)
        for protocol in (("tcp", "udp") if offers[address].is_strict else ("udp",))
        for network in _of_version(offers[address].elsewhere, version)
    ]


def _of_version(addresses: Iterable[str], version: int) -> list[str]:
    return sorted(address for address in addresses if version_of(address) == version)


def _for_holding(plan: Plan) -> _Chains:
    """Only a connection's first packet comes here, after IPVS has chosen its backend."""
    hook, floating, by_default, insisting = [], ["meta iif 0 accept"], [], []
    # A helper of conntrack, as for TFTP, expects the server's further flows at this host.
    from_lan = ["meta nfproto != @lease accept", f"ct status & {_HAS_HELPER:#x} != 0 accept"]
    keep = [f"ct mark set ct mark & {_OTHER_BITS} | {KEPT:#x}"]
    for version in plan.versions:
        ip = _IP[version]
        floating.append(f"{ip} saddr @nodes{version} accept")  # the client may be the server's own host
        service = f"ct original {ip} daddr . meta l4proto . ct original proto-dst @insisting{version}"
        floating += [f"meta l4proto {protocol} {service} jump insisting" for protocol in ("tcp", "udp", "sctp")]
        from_lan.append(f"{ip} daddr . meta l4proto . {ip} saddr @elsewhere{version} accept")
        # An open connection whose host has lost its way back is masqueraded, which gets it the server's reset.
        insisting.append(f"tcp flags & syn == 0 {ip} daddr @nodes{version} {ip} daddr != @tcp_hosts{version} accept")
        from_lan.append(f"{ip} daddr @containers{version} meta l4proto != sctp goto keep")
        keep += [f"{_TTL[version]} set {SIGN}", f"meta nfproto ipv{version} snat {ip} to {ip} saddr"]
    for attachment in plan.attachments:
        ip, device = _IP[attachment.version], attachment.device
        for address in attachment.floating:
            hook.append(f"ct original {ip} daddr {address} {ip} daddr != {address} goto floating")
            by_default.append(f'ct original {ip} daddr {address} iifname "{device}" goto from_lan')
        for protocol in ("tcp", "udp"):
            hosts = f"@{protocol}_hosts{attachment.version}"
            is_direct = f'iifname "{device}" oifname "{device}" {ip} daddr {hosts} rt {ip} nexthop {hosts}'
            from_lan.append(f"meta l4proto {protocol} {is_direct} goto keep")
        insisting.append(f'iifname "{device}" goto keep')
    insisting += [*(f'iifname "{device}" accept' for device in _INNER_DEVICES), "goto keep"]
    return {"postrouting": hook, "floating": floating + by_default, "insisting": insisting, "from_lan": from_lan, "keep": keep}


def _for_arrivals(plan: Plan) -> _Chains:
    is_probe = f"udp dport {PROBE_PORT}"
    signed = [f"{_TTL[version]} 1 goto dying" for version in plan.versions]
    signed += [f'iifname "lo" meta mark {KEPT:#x} {is_probe} update @lease {{ meta nfproto }} drop', f"{_IS_KEPT} accept"]
    signed += [f"{_IP[version]} saddr @nodes{version} return" for version in plan.versions]
    arrived, in_transit, dying = [], [], []
    for attachment in plan.attachments:
        on_lan = f'meta nfproto ipv{attachment.version} iifname "{attachment.device}"'
        for neighbour in plan.numbered(attachment):
            mark = f"ct mark set ct mark & {_OTHER_BITS} | {mark_of(neighbour.number):#x}"
            signed += [f"{on_lan} ether saddr {mac.hex(':')} {mark} goto arrived" for mac in neighbour.offer.macs]
            # The socket of the probes has had its answer. To forward that would count as an error of this host.
            is_answer = f"{_ICMP[attachment.version]} type destination-unreachable"
            dying += [f"{on_lan} ether saddr {mac.hex(':')} {is_answer} drop" for mac in neighbour.offer.macs]
        # A bridge also shows the packet filter the probes for its virtual machines. IPv6 answers no packet to a group.
        everybody = {4: f"ip daddr 255.255.255.255 {is_probe}", 6: f"ip6 daddr ff02::1 {is_probe} ip6 daddr set ip6 saddr"}
        if attachment.answers:
            arrived.append(f"ether daddr {attachment.mac.hex(':')} {everybody[attachment.version]} goto probe")
        in_transit.append(f"{on_lan} meta mark set meta mark | {IN_TRANSIT:#x}")
    # wg-quick copies the marks of UDP connections to their packets, which would send a request back.
    unmark = f"meta mark & {OURS:#x} != 0 meta mark set meta mark & {_OTHER_BITS}"
    return {
        "prerouting": [
            *(f"{_TTL[version]} != 2-{SIGN - 1} jump signed" for version in plan.versions),
            f"{_IS_MARKED} goto passing",
        ],
        "signed": signed,
        "dying": dying,
        "arrived": [*arrived, unmark, "accept"],
        "probe": [f"ct mark set ct mark | {IN_TRANSIT:#x}", "reject"],
        "passing": [
            f"{_IS_KEPT} accept",
            # The same socket now sends to the server directly. A direct TCP connection would have an entry of its own.
            f"ct direction original meta l4proto udp ct mark set ct mark & {_OTHER_BITS}",
            "ct direction original accept",
            "jump marking",
            *in_transit,
            f"meta mark set meta mark & {~OURS & 0xFFFF_FFFF:#x}",
        ],
        "before_routing": [
            f"meta mark & {_NUMBER_BITS:#x} != 0 {_IS_MARKED} ct direction reply meta mark set meta mark | {OURS:#x}"
        ],
        # With tcp_fwmark_accept, the socket inherits this mark, and keeps its way back while a firewall has flushed the table.
        "input": [f"{_IS_MARKED} meta l4proto tcp goto marking"],
    }


def _for_replies(plan: Plan) -> _Chains:
    marks = sorted({mark_of(neighbour.number) for neighbour in plan.neighbours if neighbour.number})
    holding = ["icmp type redirect drop"]  # it would tell the server to bypass this host
    holding += [f"ct direction original {_TTL[version]} set {SIGN}" for version in plan.versions]
    # The kernel notes a path's MTU at the route that a socket has found, and fragments by the one that the mark leads to.
    narrow = [
        f'meta nfproto ipv6 meta l4proto udp oifname "{attachment.device}" rt mtu != {attachment.mtu - _IPV6_HEADERS_BYTES} '
        f"meta mark set meta mark | {NARROW:#x}"
        for attachment in plan.attachments
        if ":" in attachment.lan
    ]
    # Conntrack does not say which connection a redirect of IPv6 is about, so the other nodes get none.
    no_redirects = ["icmpv6 type nd-redirect ip6 daddr @nodes6 drop" for version in plan.versions if _IP[version] == "ip6"]
    return {
        "output": [*no_redirects, f"ct mark & {OURS:#x} != 0 goto sending"],
        "sending": [
            f"{_IS_KEPT} goto holding",
            f"ct mark & {IN_TRANSIT:#x} != 0 goto answer",
            "ct direction reply goto reply",
            # Conntrack has lost a flow, and the server has spoken first. A request that IPVS passes on has no socket.
            "meta skuid != 4294967295 goto reply",
        ],
        "holding": holding,
        "reply": ["jump marking", *narrow],
        # The answer to a probe ends at the next machine, even if the routes are missing.
        "answer": [
            f"ct mark & {MASK:#x} == {mark | IN_TRANSIT:#x} {_TTL[version]} set 1 meta mark set {mark:#x}"
            for mark in marks
            for version in plan.versions
        ],
        "marking": [
            f"ct mark & {MASK:#x} == {mark:#x} meta mark set meta mark & {_OTHER_BITS} | {mark:#x} return" for mark in marks
        ],
    }
