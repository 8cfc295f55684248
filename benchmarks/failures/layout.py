"""Who is where: the hosts, the lanes, and the load that every scenario has."""

from dataclasses import dataclass

BACKENDS = (0, 1, 2, 3)
VICTIM = 3
"""The backend's host that a fault hits."""
REGISTRAR = 8
"""A host without backend or client. It runs a daemon only where a scenario makes it a claimant."""
HOSTS = 9

REQUESTS_PER_SECOND = 40
WORK_SECONDS = 0.1
SLOW_SECONDS = 1.0
PATIENCE_SECONDS = 5.0
RAMP_SECONDS = 30


@dataclass(frozen=True)
class Lane:
    """A balancer and its client, on a host of their own."""

    title: str
    host: int
    address: str
    """What the client connects to."""
    backend_port: int
    """Its own, so that no lane fills the accept queue of another, or learns from another's failures."""
    slow_start_seconds: int = 0


LANES = {
    "wlc": Lane("ours, `wlc`", 4, "11.0.0.1", 8001),
    "rr": Lane("ours, `rr`", 5, "11.0.0.2", 8002),
    "keepalived": Lane("keepalived", 6, "11.0.0.3", 8003),
    "haproxy": Lane("HAProxy", 7, "127.0.0.1", 8004),
}
OURS = ("wlc", "rr")
"""These lanes are named after their schedulers."""
DAEMONS = (*BACKENDS, *(LANES[name].host for name in OURS))

SLOW_START = "slow-start"
"""The scenario that measures a newcomer's share. It has its own lanes, on the same hosts and ports."""
SLOW_START_LANES = {
    "wlc": Lane("ours, `wlc`", 4, "11.0.0.1", 8001),
    "wlc-slow": Lane("ours, `wlc`, `slow_start`", 5, "11.0.0.2", 8002, slow_start_seconds=RAMP_SECONDS),
    "haproxy": Lane("HAProxy", 6, "127.0.0.1", 8003),
    "haproxy-slow": Lane("HAProxy, `slowstart`", 7, "127.0.0.1", 8004, slow_start_seconds=RAMP_SECONDS),
}
SECONDS_BEFORE_JOINING = 160
"""IPVS counts a closed connection for 120 s."""
SECONDS_AFTER_JOINING = 210
"""The counts of a flood under `wlc` expire after 120 s, and the share then swings again."""

CALM_DAYS = "calm-days"
"""The table of days on which nothing is broken. It has its own lanes too."""
CALM_LANES = {
    "defaults": Lane("ours, defaults", 4, "11.0.0.1", 8001),
    "strict": Lane("ours, strict", 5, "11.0.0.2", 8002),
    "plain": Lane("plain IPVS", 6, "11.0.0.3", 8003),
}
USUAL_LOAD, PEAK_LOAD = 0.7, 1.4
"""A lane's requests as a share of the capacity of its backends, where that is limited."""

FLOATING = "floating"
"""The table of what a client outside the cluster sees at a floating address. Its lanes' hosts have only the clients."""
FLOATING_LANES = {
    "ours": Lane("ours", 4, "10.61.1.1", 80),
    "keepalived": Lane("keepalived, defaults", 5, "10.61.1.2", 80),
    "tuned": Lane("keepalived, VRRPv3 at 0.1 s", 6, "10.61.1.3", 80),
}
HOLDER = VICTIM
"""The node that has the addresses of all three lanes when the fault happens."""
STANDBYS = (1, 2)
OBSERVER = 0
"""A host that only asks by ARP who has the addresses."""

BUSY = "busy"
"""The table of faults on a host that has many other connections."""
