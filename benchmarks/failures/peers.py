"""The configurations of HAProxy and keepalived, with checks timed by the daemon's defaults."""

from collections.abc import Sequence

from benchmarks.failures.layout import FLOATING_LANES, LANES, Lane
from benchmarks.hosts import VIP_PORT
from pyminuteman.health.hysteresis import CheckPolicy

_POLICY = CheckPolicy()


def haproxy(lane: Lane, backends: Sequence[str], *, checked: bool) -> str:
    lines = [
        "global",
        "  nbthread 1",
        "  maxconn 1000",
        "listen lane",
        "  mode tcp",
        f"  bind {lane.address}:{VIP_PORT}",
        "  balance leastconn",
        "  retries 3",
        "  option redispatch 1",
        f"  timeout connect {_ms(_POLICY.timeout_seconds)}",
        f"  timeout check {_ms(_POLICY.timeout_seconds)}",
        "  timeout client 1h",
        "  timeout server 1h",
        # For `reached_a_backend`: a line as soon as a backend has accepted, or HAProxy has given up.
        "  log stdout format raw local0",
        "  option logasap",
        '  log-format "%cp %Tc"',
    ]
    if checked:
        lines += [
            f"  default-server check inter {_ms(_POLICY.interval_seconds)} fastinter {_ms(_POLICY.undecided_interval_seconds)}",
            f"  default-server rise {_POLICY.rise} fall {_POLICY.fall}",
            f"  default-server observe layer4 error-limit {_POLICY.fall} on-error mark-down",
        ]
    if lane.slow_start_seconds:
        lines += [f"  default-server slowstart {lane.slow_start_seconds}s"]
    lines += [f"  server b{at} {address}:{lane.backend_port}" for at, address in enumerate(backends)]
    return "\n".join(lines) + "\n"


def reached_a_backend(haproxy_log: str) -> set[int]:
    """The ports of the clients for which HAProxy got a connection. A client cannot tell: it connects to HAProxy itself."""
    rows = (line.split() for line in haproxy_log.splitlines())
    return {int(row[0]) for row in rows if len(row) == 2 and all(word.isdigit() for word in row)}  # a time of -1 is never


def keepalived(backends: Sequence[str], *, checked: bool) -> str:
    lane = LANES["keepalived"]
    lines = [f"virtual_server {lane.address} {VIP_PORT} {{", "  protocol TCP", "  lb_kind NAT", "  lb_algo wlc"]
    lines += [f"  delay_loop {_POLICY.interval_seconds:g}"]
    for address in backends:
        lines += [f"  real_server {address} {lane.backend_port} {{", "    inhibit_on_failure"]
        if checked:
            lines += [
                "    TCP_CHECK {",
                f"      connect_timeout {_POLICY.timeout_seconds:g}",
                f"      retry {_POLICY.fall - 1}",
                f"      delay_before_retry {_POLICY.undecided_interval_seconds:g}",
                "    }",
            ]
        lines += ["  }"]
    return "\n".join([*lines, "}"]) + "\n"


def vrrp(rank: int, *, tracked: bool) -> str:
    """Both of keepalived's floating addresses on one node. The node of rank 0 has the highest priority."""
    lines = ["global_defs {", "  script_user root", "}"]
    if tracked:
        connect = f"/bin/bash -c 'exec 3<>/dev/tcp/127.0.0.1/{VIP_PORT}'"
        # A dead server refuses at once. The long timeout only keeps a busy guest from failing the script.
        lines += ["vrrp_script web_server {", f'  script "{connect}"', "  interval 1", "  timeout 5", "}"]
    timings = {"keepalived": [], "tuned": ["  version 3", "  advert_int 0.1"]}
    for router_id, (name, timing) in enumerate(timings.items(), 1):
        lines += [f"vrrp_instance {name} {{", "  interface eth0", f"  virtual_router_id {router_id}", *timing]
        lines += ["  state BACKUP", "  nopreempt", f"  priority {150 - 25 * rank}"]
        lines += ["  virtual_ipaddress {", f"    {FLOATING_LANES[name].address}", "  }"]
        if tracked:
            lines += ["  track_script {", "    web_server", "  }"]
        lines += ["}"]
    return "\n".join(lines) + "\n"


def _ms(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"
