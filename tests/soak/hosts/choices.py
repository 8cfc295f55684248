"""The values that the steps give to options and settings. None leaves the key out. Pure.

tests/test_soak_coverage.py fails if the product has a key that is in none of these tables.
"""

from typing import Final

from tests.soak.hosts.layout import FLOATING

VIP_OPTIONS: Final = {
    "scheduler": (None, "rr", "wrr", "lc", "sh", "mh", "fo", "dh", "sed"),
    "flags": (None, ["ops"], ["sh-port"], ["mh-port"]),
    "persistence": (None, None, {"timeout": 300}, {"timeout": 60, "netmask": 24}),
    "forward": (None, None, "route", "tunnel"),
    "drain": (None, 1, 3),
    "second_chance": (None, False),
    "check": (None, "", "tcp", "http:/health", {"kind": "udp", "port": 8001, "send": "?\n", "expect": "?"}),
    "when_all_fail": (None, "refuse"),
    "cut_connections": (None, True),
    "slow_start": (None, 2),
    "prefer": (None, "host", "zone"),
}
BACKEND_OPTIONS: Final = {
    "weight": (None, None, 2, 5, 0),
    "backup": (None, None, None, True),
    "agent": (None, None, None, "10.61.0.1"),
}

RESTART_SETTINGS: Final = {
    "host.announce": (None, "route"),
    "host.masquerade": (None, "nft", "iptables", "iptables"),
    "host.device": (None, "vips0"),
    "host.guard": (None, False),
    "host.portmap_bypass": (None, False),
    "host.sysctls": (None, False),
    "host.floating_wait_seconds": (None, 4),
}
RELOAD_SETTINGS: Final = {
    "host.drain_ports": (None, True),
    "ipvs.drain_seconds": (None, 0, 3),
    "ipvs.audit_seconds": (None, 15),
    "ipvs.min_interval_seconds": (None, 0.2),
    "ipvs.adopt": (None, "desired", "everything"),
}
SWITCHED_OFF: Final = {"host.masquerade": "none", "host.announce": "none", "host.setup": False}
"""With one of these, VIPs need the help of another program or of the backends, which the site does not give."""
FLOATING_LISTS: Final = ([], [FLOATING[0]], [FLOATING[1]], list(FLOATING))

WITHOUT_A_STEP: Final = {
    "vip.framework": "It is only a part of the name.",
    "vip.title": "It changes nothing in a kernel or on a host.",
    "vip.client_address": "It would leave out the servers that have no node. kernel/test_kept_clients.py has it.",
    "vip.more_ports": "The servers here have ports of their own. kernel/test_more_ports.py changes it on a running node.",
    "backend.local": "It needs a container engine's port mapping, which the tests with Docker have.",
    "host.export": "Its routes carry no traffic without a routing daemon, which the test of the page on BGP has.",
    "host.drain_export": "It only changes those routes.",
    "ipvs.managed": "The services of a network that is no longer managed stay, as documented.",
    "ipvs.exclude": "The services of an excluded network stay, as documented.",
    "ipvs.max_loss_percent": "It makes the table depend on its history on purpose.",
    "ipvs.on_exit": "Its other values break all clients at each stop, which would hide what a restart breaks.",
    "ipvs.tcp_timeout_seconds": "The kernel keeps it until a reboot, as documented.",
    "ipvs.tcp_fin_timeout_seconds": "The kernel keeps it until a reboot, as documented.",
    "ipvs.udp_timeout_seconds": "The kernel keeps it until a reboot, as documented.",
}
