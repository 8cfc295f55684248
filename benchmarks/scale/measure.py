"""One case from start to end: a balancer settles, is left alone, and then loses four backends."""

import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks.scale.backends import serving
from benchmarks.scale.daemon import Daemon
from benchmarks.scale.peers import HAPROXY_OUT, KEEPALIVED_OUT, Peer, start_haproxy, start_keepalived
from benchmarks.scale.plan import POLICY, Backend, Case
from benchmarks.scale.usage import resident_mb, usage
from benchmarks.scale.web import start_web_server
from tests.support.cluster.cluster_namespaces import ClusterNamespaces

SETTLE_SECONDS = 30.0
"""A balancer that has not settled by then is measured as it is."""
WARM_UP_SECONDS = 2 * POLICY.interval_seconds
"""For the checks to reach their usual pace, and for the daemon to act on its first results."""
IDLE_SECONDS = 4 * POLICY.interval_seconds
NOTICE_SECONDS = 20.0
POLL_SECONDS = 0.02

Balancer = Daemon | Peer


def measure(case: Case) -> dict[str, Any]:
    """Raises RuntimeError, with the end of the balancer's log, if the balancer has ended."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="minuteman-bench-")))
        hosts = stack.enter_context(ClusterNamespaces(2))
        kills: Mapping[int, Callable[[], None]]
        if case.web_check is None:
            kills = {port: listener.close for port, listener in stack.enter_context(serving(hosts)).items()}
        else:
            kills = start_web_server(case.web_check, hosts, directory)
        balancer = start(case, hosts, directory, stack)
        is_settled = settle(balancer, case)
        time.sleep(WARM_UP_SECONDS)
        require_running(balancer, directory)
        found = idle(balancer.process.pid)
        if not is_settled:
            found["unsettled_after_seconds"] = SETTLE_SECONDS
        found["status"] = balancer.status()
        found["misjudged"] = len(balancer.out() ^ case.failing())
        found["notice_seconds"] = kill_victims(balancer, case.victims(), kills)
        require_running(balancer, directory)
        return found


def start(case: Case, hosts: ClusterNamespaces, directory: Path, stack: ExitStack) -> Balancer:
    if case.lane == "haproxy":
        process = start_haproxy(case.table(), hosts, directory, web_check=case.web_check)
        return Peer(process, directory / "log", HAPROXY_OUT, case)
    if case.lane == "keepalived":
        return Peer(start_keepalived(case.table(), hosts, directory), directory / "log", KEEPALIVED_OUT, case)
    return Daemon(case, hosts, directory, stack)


def require_running(balancer: Balancer, directory: Path) -> None:
    if (code := balancer.process.poll()) is not None:
        raise RuntimeError(f"it ended with status {code}: {(directory / 'log').read_text()[-500:]}")


def settle(balancer: Balancer, case: Case) -> bool:
    """Wait until the balancer has made its first checks, and exactly the failing backends are out. False if time ran out."""
    failing = case.failing()
    deadline = time.perf_counter() + SETTLE_SECONDS
    while time.perf_counter() < deadline:
        time.sleep(0.5)
        if balancer.process.poll() is not None:
            return False
        so_far = usage(balancer.process.pid)
        if so_far.answered + so_far.refused < balancer.first_checks:
            continue
        if balancer.out() == failing:
            return True
    return False


def idle(pid: int) -> dict[str, Any]:
    before = usage(pid)
    time.sleep(IDLE_SECONDS)
    after = usage(pid)
    seconds = after.at_seconds - before.at_seconds
    return {
        "processor_percent": round(100 * (after.processor_seconds - before.processor_seconds) / seconds, 3),
        "resident_mb": round(resident_mb(pid), 1),
        "answered_per_second": round((after.answered - before.answered) / seconds, 2),
        "refused_per_second": round((after.refused - before.refused) / seconds, 2),
    }


def kill_victims(balancer: Balancer, victims: list[Backend], kills: Mapping[int, Callable[[], None]]) -> list[float | None]:
    """For each victim that was in use, the seconds until it was out; None if that took longer than NOTICE_SECONDS."""
    already_out = balancer.victims_out()
    alive = [victim for victim in victims if victim not in already_out]
    # The deaths are spread over one interval, so that they do not all come just before a check, or just after one.
    pause = POLICY.interval_seconds / len(victims)
    began = time.perf_counter()
    died_at: dict[Backend, float] = {}
    noticed: dict[Backend, float] = {}
    while alive or died_at.keys() - noticed.keys():
        if alive and time.perf_counter() >= began + pause * len(died_at):
            victim = alive.pop()
            kills[victim.port]()
            died_at[victim] = time.perf_counter()
        time.sleep(POLL_SECONDS)
        for victim in balancer.victims_out() & died_at.keys():
            noticed.setdefault(victim, round(time.perf_counter() - died_at[victim], 2))
        if time.perf_counter() > max(died_at.values()) + NOTICE_SECONDS:
            break
    return [noticed.get(victim) for victim in died_at]
