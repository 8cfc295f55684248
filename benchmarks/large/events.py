"""What happens to the cluster. Each event begins where the one before it has ended.

An event may return the processor seconds that the daemon used until its kernel had the change.
"""

import time
from collections.abc import Callable
from statistics import median

import msgpack

from benchmarks.large.cluster import Cluster
from benchmarks.large.shapes import Listing
from benchmarks.large.waiting import sleep_until, wait_until
from pyminuteman.controller.backends.evidence.probe_records import DEAD_SECONDS
from pyminuteman.controller.controller import RESTARTING
from pyminuteman.controller.operators.drain_reports import report_key

CHANGES = 15
_REPLACEMENTS = 80
_DEPLOY_SECONDS = 8.0
_WAVES = 8
_RESTART_SECONDS = 0.5
_RELINK_SECONDS = 1.0
_ABSENCE_ENDS_SECONDS = 16.0
"""The daemon keeps an absent node's claims until that has been back for 15 s."""
_POLL_SECONDS = 0.001


def own_join(cluster: Cluster) -> None:
    cluster.members.introduce()
    cluster.store.hand_over(cluster.members.records)


def change(cluster: Cluster) -> float:
    daemon, spent = cluster.daemon, []
    for host in cluster.members.distant()[:CHANGES]:
        before, is_added = daemon.used_seconds(), daemon.will_log("add", 1)
        cluster.set_tasks(host, cluster.listed[host] | {cluster.new_task(host)})
        wait_until(is_added, "the kernel has a new backend", _POLL_SECONDS)
        spent.append(daemon.used_seconds() - before)
        daemon.settle(0.6)
    return median(spent)


def deploy(cluster: Cluster) -> None:
    hosts = cluster.members.distant()[:_REPLACEMENTS]
    old = {cluster.first_task(host) for host in hosts}
    if cluster.shape.listing is Listing.SAME_FILE:
        edits = dict.fromkeys(cluster.listed, (cluster.usable() - old) | {cluster.new_task(host) for host in hosts})
    else:
        edits = {host: (cluster.listed[host] - old) | {cluster.new_task(host)} for host in hosts}
    began = time.perf_counter()
    for count, (host, tasks) in enumerate(edits.items()):
        sleep_until(began + _DEPLOY_SECONDS * count / len(edits))
        cluster.set_tasks(host, tasks)


def deaths(cluster: Cluster) -> float:
    daemon = cluster.daemon
    victims = set(cluster.members.distant()[: cluster.shape.nodes // 8])
    tasks = cluster.usable()
    served = {task.vip for task in tasks if task.host not in victims}  # a suspicion never takes out a VIP's last backend
    are_out = daemon.will_log("edit", sum(task.host in victims and task.vip in served for task in tasks))
    cluster.network.silence(victims)
    began, before = time.perf_counter(), daemon.used_seconds()
    cluster.members.lose(victims)
    wait_until(are_out, "the dead hosts' backends have weight 0", _POLL_SECONDS)
    spent = daemon.used_seconds() - before
    sleep_until(began + _RELINK_SECONDS)
    cluster.members.replace_lost_links()
    cluster.wait_for_kernel()
    sleep_until(began + DEAD_SECONDS + 2)  # the daemon removes their backends then
    return spent


def leases_end(cluster: Cluster) -> None:
    cluster.store.expire(cluster.members.away)
    cluster.store.wait_until_same()


def dead_return(cluster: Cluster) -> None:
    _restart_absent(cluster)
    heal(cluster)


def split(cluster: Cluster) -> None:
    others = cluster.members.distant()[: cluster.shape.nodes // 2]
    cluster.network.silence(others)
    cluster.members.lose(others)
    time.sleep(_RELINK_SECONDS)
    cluster.members.replace_lost_links()
    leases_end(cluster)


def heal(cluster: Cluster) -> None:
    hosts = sorted(cluster.members.away)
    cluster.network.restore(hosts)
    cluster.members.bring_back()
    back_at = time.perf_counter()
    cluster.store.hand_over(hosts)
    sleep_until(back_at + _ABSENCE_ENDS_SECONDS)


def rolling_restart(cluster: Cluster) -> None:
    hosts = cluster.members.distant()
    for first in range(_WAVES):
        wave = hosts[first::_WAVES]
        for host in wave:
            cluster.store.write(host, {RESTARTING: b""})
        cluster.members.lose(wave)
        time.sleep(_RESTART_SECONDS)
        _restart_absent(cluster)
        cluster.members.bring_back()
        cluster.store.hand_over(wave)


def join(cluster: Cluster) -> None:
    tasks = cluster.usable() if cluster.shape.listing is Listing.SAME_FILE else set()
    host = cluster.members.add()
    cluster.listed[host] = tasks | cluster.shape.tasks_on(host)
    cluster.begin_log(host)
    cluster.store.ask_for_everything()
    cluster.store.hand_over([host])


def drain(cluster: Cluster) -> None:
    client, host = cluster.daemon.client, cluster.members.distant()[0]
    record = cluster.members.records[host]
    client.drain(node=record.name)
    cluster.drained.add(host)
    key, published = report_key(record.id), cluster.members.neighbours.published
    wait_until(lambda: key in published, "the daemon has reported on the drain")
    ordered_at, *_ = msgpack.unpackb(published[key])  # the API rounds this time
    no_connections = msgpack.packb([ordered_at, False, True])
    for reporter in cluster.members.records:
        cluster.store.write(reporter, {key: no_connections})
    client.wait_drained(node=record.name)


def _restart_absent(cluster: Cluster) -> None:
    for host in cluster.members.away:
        cluster.members.restart(host)
        cluster.begin_log(host)


Event = Callable[[Cluster], float | None]
EVENTS: dict[str, Event] = {
    "own_join": own_join,
    "change": change,
    "deploy": deploy,
    "deaths": deaths,
    "leases_end": leases_end,
    "change_while_down": change,
    "dead_return": dead_return,
    "split": split,
    "heal": heal,
    "rolling_restart": rolling_restart,
    "join": join,
    "drain": drain,
}
