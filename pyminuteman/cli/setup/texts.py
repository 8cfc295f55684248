"""The files that set-up writes, and the advice that it prints. Pure."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from pyminuteman.addresses import Endpoint
from pyminuteman.cli.kernel_table.toml_writer import toml_value
from pyminuteman.sources.docker.labels import FRAMEWORK
from pyminuteman.vips.naming.allocation import DEFAULT_ZONE

HEADER: Final = "# Written by 'minuteman init' or 'minuteman join'."
CONTAINER_ZONE: Final = f"{FRAMEWORK}.{DEFAULT_ZONE}"
DNS_DEVICE: Final = "minuteman-dns"
_SECTIONS: Final = ("node", "cluster", "ipvs", "names", "host")
_COMMENTS: Final = {
    "node.bind": "This host's address on the network that the members share.",
    "cluster.contacts": "Members to join through.",
    "ipvs.managed": "The networks that VIP addresses may be in. This must be the same on all nodes.",
    "names.ipv4_range": "The addresses that are given to named VIPs. This must be the same on all nodes.",
    "names.dns_bind": "The address at which this node answers DNS queries for the names of VIPs.",
    "names.forward": "Containers' other queries go to this host's resolver.",
    "host.floating": (
        "Addresses of the LAN that one healthy node at a time answers for. Use the same list on all nodes of that LAN."
    ),
}


def configuration(settings: Mapping[str, Any]) -> str:
    """A configuration file with these settings, which are by dotted key. ``source`` and ``policy.rule`` are lists of tables."""
    lists = {key: settings[key] for key in ("policy.rule", "source") if key in settings}
    if not lists.get("policy.rule"):  # "rule = []" allows nothing, whereas leaving it out gives the default rules
        lists.pop("policy.rule", None)
    sections: dict[str, list[str]] = {name: [] for name in _SECTIONS}
    for key, value in settings.items():
        section, _, name = key.rpartition(".")
        if key not in lists:
            comment = [f"# {_COMMENTS[key]}"] if key in _COMMENTS else []
            sections.setdefault(section, []).extend([*comment, f"{name} = {toml_value(value)}"])
    parts = [[f"{HEADER} You may edit it: 'man minuteman.toml' has all keys."]]
    parts += [[f"[{name}]", *lines] for name, lines in sections.items() if lines]
    for key, rows in lists.items():
        parts += [[f"[[{key}]]", *(f"{name} = {toml_value(value)}" for name, value in row.items())] for row in rows]
    return "\n\n".join("\n".join(part) for part in parts) + "\n"


def drop_ins(*, engine_group: str, has_legacy_iptables: bool, has_floating: bool) -> dict[str, str]:
    """The unit's drop-ins that are needed, by file name. Those of the same names in ``contrib`` give the reasons."""
    needed = {
        "docker.conf": f"SupplementaryGroups={engine_group}" if engine_group else "",
        "iptables.conf": _capability("CAP_NET_RAW") if has_legacy_iptables else "",
        "floating.conf": _capability("CAP_NET_RAW") + "\nRestrictAddressFamilies=AF_PACKET" if has_floating else "",
    }
    return {name: f"{HEADER}\n[Service]\n{lines}\n" for name, lines in needed.items() if lines}


def _capability(name: str) -> str:
    return f"AmbientCapabilities={name}\nCapabilityBoundingSet={name}"


IPTABLES_LOCK: Final = f"{HEADER}\nf /run/xtables.lock 0640 root minuteman\n"


def sysctls(values: Mapping[str, str]) -> str:
    """The file for sysctl.d that makes the host forward. Its lines are applied in this order."""
    lines = [HEADER, "# The node that holds a floating address forwards the connections of clients to other hosts."]
    lines += [f"{name} = {value}" for name, value in values.items()]
    return "\n".join(lines) + "\n"


def resolved_drop_in(server: Endpoint, zone: str) -> str:
    """The unit's drop-in with which systemd-resolved asks this node for the names of VIPs, and for no others.

    Only a link's servers can be limited to some domains (systemd-resolved(8), "Protocols and Routing"). A global ``DNS=`` would
    be asked for all names, or never if it is not the first. A link counts only while it has a carrier and an address wider than
    link scope, so neither docker0 nor the device of the VIPs will do. Queries leave through the link, so it has the server's
    address. The scope "site" keeps the kernel from choosing that address as a source for other hosts.
    """
    begin = (
        f"ip link add {DNS_DEVICE} up type dummy",
        f"ip address add {server.address} dev {DNS_DEVICE} scope site",
        f"resolvectl default-route {DNS_DEVICE} false",
        f"resolvectl domain {DNS_DEVICE} {CONTAINER_ZONE} ~{DEFAULT_ZONE} ~{zone}",
        f"resolvectl dns {DNS_DEVICE} {server}",
    )
    lines = [
        HEADER,
        "# While the daemon runs, systemd-resolved asks it for the names of VIPs. The address is that of names.dns_bind.",
        "[Service]",
        *(f"ExecStartPost=+-/usr/bin/env {command}" for command in begin),
        f"ExecStopPost=+-/usr/bin/env ip link delete {DNS_DEVICE}",
    ]
    return "\n".join(lines) + "\n"


def dns_port_taken(server: Endpoint) -> list[str]:
    """What to do on a host that has a DNS server already."""
    return [
        f"Another program has {server}, so this node gets no DNS server, and VIPs cannot be looked up by name here.",
        f'To change that, set names.dns_bind = "{server.address}:5300", and let that program forward {DEFAULT_ZONE} there.',
    ]


def floating_advice(address: str, directory: str) -> list[str]:
    """The step that is left: no node answers for a floating address until a VIP has it."""
    return [
        f"To serve clients at the floating address {address}, the cluster needs a VIP with that address.",
        f"If it has none yet, put a file such as this web.toml into {directory} on any node:",
        "",
        "    [[vip]]",
        f'    listen = "tcp://{Endpoint(address, 80)}"',
        "",
        "    [[vip.backend]]",
        '    address = "SERVER"  # the address of one of your servers',
        "    port = 8080",
    ]


def container_advice(dns_address: str | None, search: Sequence[str] = ()) -> list[str]:
    """How containers become a VIP, and how others find it. ``dns_search`` replaces the host's domains, so it repeats them."""
    labelling = [
        "To make a Compose service the VIP web, publish its port and give it a label:",
        "",
        '    ports: ["80"]',
        "    labels: {minuteman.name: web}",
    ]
    if dns_address is None:
        return labelling
    others = [domain for domain in search if domain != CONTAINER_ZONE and re.fullmatch(r"\w[\w.-]*", domain)]
    domains = f"[{', '.join([CONTAINER_ZONE, *others])}]" if others else CONTAINER_ZONE
    return [
        *labelling,
        "",
        "A service with this block reaches it as http://web, on any host:",
        "",
        f"    dns: {dns_address}",
        f"    dns_search: {domains}",
        '    dns_opt: ["ndots:1"]',
        "",
        (
            "For such a client, the VIP wins over a service called web in its own project. "
            "'minuteman status' names each collision."
        ),
    ]
