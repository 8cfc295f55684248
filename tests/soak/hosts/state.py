"""Reads a host's state as a set of lines, without the counters and indexes that differ between equal hosts."""

import json
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.soak.hosts.site import Site

_IP_COMMANDS: Final = "link show\naddress show\nroute show table all\nrule show\n"
_IP_NOISE: Final = re.compile(r"^\d+: |@\w+| qdisc .*|\\.*")
_LINK_LOCAL: Final = re.compile("fe80:|ff00:")
_SYSCTLS: Final = ("ipv4/vs/*", "ipv4/conf/*/arp_[ai][ng]*", "ipv?/conf/all/forwarding", "ipv6/conf/eth0/accept_ra")


def kernel_state(site: Site, host: int) -> set[str]:
    """What the system's own tools show."""
    lines = {f"ipvs {line}" for line in site.network.run(host, "ipvsadm", "-Sn").splitlines()}
    for line in site.network.run(host, "ip", "-o", "-batch", "-", text=_IP_COMMANDS).splitlines():
        if " expires " in line:  # the kernel keeps the route of an IPv6 lease for the rest of its ten seconds
            continue
        if not _LINK_LOCAL.search(line):  # those come from random hardware addresses
            lines.add(" ".join(["ip", *_IP_NOISE.sub("", line).split()]))
    lines.update(_nftables(site.network.run(host, "nft", "-j", "list", "ruleset")))
    for tool in ("iptables", "ip6tables"):
        lines.update(_iptables(tool, site.network.run(host, f"{tool}-save")))
    with site.cluster.namespaces.inside(host):
        for pattern in _SYSCTLS:
            lines.update(f"sysctl {path} {path.read_text().strip()}" for path in Path("/proc/sys/net").glob(pattern))
    return lines


def daemon_state(site: Site, host: int) -> set[str]:
    """What the daemon tells its operator."""
    lines = {f"problem {problem['kind']}" for problem in site.cluster.ask(host, "/v1/status")["problems"]}
    for vip in site.cluster.ask(host, "/v1/backends")["vips"]:
        lines.add(f"vip {vip['vip']} of {sorted(vip['claimed_by'])}: {vip['settings']}")
        lines.update(f"backend {row['address']} {row['port']} of {vip['vip']}: {row['state']}" for row in vip["backends"])
    return lines


def _nftables(text: str) -> Iterator[str]:
    positions: Counter[str] = Counter()
    for item in json.loads(text)["nftables"]:
        ((kind, body),) = item.items()
        if body.get("family") != "inet":  # the other tables are those of iptables
            continue
        place = f"nft {kind} {body.get('table', '')} {body.get('name') or body['chain']}"
        if kind == "rule":
            positions[place] += 1
            yield f"{place} {positions[place]} {body['expr']}"
            continue
        yield place
        if "timeout" not in body:  # traffic fills such sets
            yield from (f"{place} {element}" for element in body.get("elem", ()))


def _iptables(tool: str, text: str) -> Iterator[str]:
    rules = Counter(line for line in text.splitlines() if line.startswith(("-A", ":MINUTEMAN")))
    return (f"{tool} {rule} ({count} times)" for rule, count in rules.items())
