"""``cut_connections``: a client that only waits gets a reset, wherever it is."""

import contextlib
import socket
import time
from functools import partial
from pathlib import Path

import pytest

from pyminuteman._system.local_addresses import address_towards
from tests.support.balanced_host import CONTAINER, FIRST, HOST, OUTSIDE, SECOND, SIZE, VIPS, BalancedHost
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.patience import PATIENT_DAEMONS
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

PORT, CHECK_PORT = 8000, 8008
CLIENTS = 800
"""This stays below the usual limit of open files."""
TCP_ESTABLISHED = 1
MORE = (
    f'scheduler = "rr"\ncut_connections = true\ncheck = {{ kind = "syn", port = {CHECK_PORT}, interval = 0.3, timeout = 10 }}'
)


def count_passed(cluster: DaemonCluster) -> int:
    checks = [row["last_check"] for vip in cluster.ask(HOST, "/v1/backends")["vips"] for row in vip["backends"]]
    return sum(check["passed"] for check in checks if check)


def test_waiting_clients_of_a_failing_backend_are_reset_and_no_others(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(
            DaemonCluster(SIZE, tmp_path, settings=PATIENT_DAEMONS | {"ipvs.managed": "11.0.0.0/8,fd01::/16"}, ipv6=True)
        )
        host, roles = BalancedHost(cluster, stack), []
        for version, everywhere in ((4, "0.0.0.0"), (6, "::")):  # noqa: S104 - a server of the host has the VIP's port
            host.serve(HOST, version, PORT, everywhere)
            for node in (FIRST, SECOND):
                host.serve(node, version, PORT)
                roles.append((node, host.serve(node, version, CHECK_PORT)))
            host.claim(version, PORT, (FIRST, SECOND), MORE)
        cluster.start([HOST])
        cluster.wait_until(lambda: count_passed(cluster) == len(roles), "all have passed their first check", 120)
        places = [(node, version) for node in (HOST, CONTAINER, OUTSIDE) for version in VIPS]
        both = [f"n{FIRST}", f"n{SECOND}"]
        until(lambda: all(host.who(version, PORT, (node, node)) == both for node, version in places), "all are served", 120)

        clients = {}

        def connect_to_both(node: int, version: int) -> bool:
            client = stack.enter_context(host.socket(node, version))
            client.settimeout(PATIENCE_SECONDS)
            client.connect((VIPS[version], PORT))
            client.sendall(b"who")
            clients[node, version, client.recv(99).decode()] = client
            return all((node, version, name) in clients for name in both)

        # The kernel follows the checks a moment later, so the backend that passed first may still be used alone.
        for place in places:
            until(partial(connect_to_both, *place), "a client waits at each backend")
        assert len(clients) == 2 * len(places)
        for node, role in roles:
            if node == FIRST:
                role.close()

        for place in places:
            with pytest.raises(ConnectionResetError):
                clients[*place, both[0]].recv(99)
            clients[*place, both[1]].sendall(b"who")
            assert clients[*place, both[1]].recv(99).decode() == both[1]


def is_established(client: socket.socket) -> bool:
    return client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == TCP_ESTABLISHED


def test_a_client_that_connects_during_the_cut_is_reset_too(tmp_path: Path) -> None:
    """The backend is 20 ms away, so several handshakes are under way at any moment. No client sends anything."""
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(
            DaemonCluster(SIZE, tmp_path, settings=PATIENT_DAEMONS | {"ipvs.managed": "11.0.0.0/8"}, ipv6=True)
        )
        host = BalancedHost(cluster, stack)
        host.run(FIRST, "tc", "qdisc", "add", "dev", "eth0", "root", "netem", "delay", "20ms")
        with cluster.namespaces.inside(FIRST):
            stack.enter_context(socket.create_server(("", PORT), backlog=CLIENTS))
        role = host.serve(FIRST, 4, CHECK_PORT)
        check = f'check = {{ kind = "tcp", port = {CHECK_PORT}, interval = 0.1, fast_interval = 0.1, timeout = 10 }}'
        host.claim(4, PORT, (FIRST,), f'{check}\ncut_connections = true\nwhen_all_fail = "refuse"')
        cluster.start([HOST])
        cluster.wait_until(lambda: count_passed(cluster) == 1, "the backend has passed its first check", 120)
        first = stack.enter_context(host.socket(HOST, 4))
        until(lambda: first.connect_ex((VIPS[4], PORT)) == 0, "the VIP is served")

        role.close()
        clients = [first]
        with cluster.namespaces.inside(HOST):
            while is_established(first) and len(clients) < CLIENTS:
                clients.append(stack.enter_context(socket.socket()))
                clients[-1].setblocking(False)
                clients[-1].connect_ex((VIPS[4], PORT))
                time.sleep(0.003)
        until(lambda: not any(map(is_established, clients)), lambda: f"{sum(map(is_established, clients))} more are reset")


def test_the_hosts_own_clients_of_sticky_vips_are_reset(tmp_path: Path) -> None:
    """They connect from another address than the VIP's, which is guarded too."""
    settings = {"ipvs.managed": "11.0.0.0/8,198.18.0.0/15,fd01::/16"}
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(DaemonCluster(SIZE, tmp_path, settings=PATIENT_DAEMONS | settings, ipv6=True))
        host, places = BalancedHost(cluster, stack), []
        roles = [host.serve(FIRST, version, CHECK_PORT) for version in VIPS]
        for sticky in ('scheduler = "sh"', 'scheduler = "mh"', "persistence = { timeout = 300 }"):
            for version in VIPS:
                port = host.new_port()
                host.serve(FIRST, version, port)
                host.claim(version, port, (FIRST,), MORE.replace('scheduler = "rr"', f'{sticky}\nwhen_all_fail = "refuse"'))
                places.append((version, port))
        cluster.start([HOST])
        until(lambda: all(host.who(*place, (CONTAINER,)) == [f"n{FIRST}"] for place in places), "all are served", 120)
        with cluster.namespaces.inside(HOST):
            until(lambda: all(address_towards(vip) != vip for vip in VIPS.values()), "the clients have their source")

        clients = [stack.enter_context(host.socket(HOST, version)) for version, _ in places]
        for client, (version, port) in zip(clients, places, strict=True):
            client.connect((VIPS[version], port))
        for role in roles:
            role.close()
        for client in clients:
            with pytest.raises(ConnectionResetError):
                client.recv(99)
