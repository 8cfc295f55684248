"""A VIP never does worse than plain IPVS on a harmless day.

Each kind of VIP meets each day, with default settings and with its backends in each place. The same clients run on a host with
plain IPVS at the same time. If those come to harm, the day was not harmless, and the test is at fault.
"""

import asyncio
import contextlib
import signal
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import product

import pytest

from pyminuteman.api.client_errors import DaemonUnreachable
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.forwarding import MASQUERADE, also_with_route
from tests.support.twin_hosts import (
    BARE,
    DAEMONS,
    LOCAL,
    MAIN,
    NODE,
    OTHER_BARE,
    OURS,
    PLAIN,
    QUICK,
    SECOND,
    SIZE,
    SLOW,
    SOURCES,
    TWINS,
    Client,
    Connection,
    Kind,
    Service,
    TwinHosts,
)
from tests.support.waiting import until

pytestmark = pytest.mark.kernel

ORDINARY = Kind("plain", "", "-s wlc")
WEIGHTED = Kind("weighted", 'scheduler = "wrr"', "-s wrr", (9, 1))
STICKY = Kind("sticky", "persistence = { timeout = 600 }", "-s wlc -p 600")
HASHED = Kind("hashed", 'scheduler = "sh"', "-s sh")
FAILOVER = Kind("fo", 'scheduler = "fo"', "-s fo", (2, 1))
WITH_BACKUP = Kind("with a backup", "", "-s fo", (2, 1), has_backup=True)
FAILING_CLOSED = Kind("failing closed", 'when_all_fail = "refuse"', "-s wlc")
UDP = Kind("UDP", "", "-s wlc", protocol="udp")
KINDS = (ORDINARY, WEIGHTED, STICKY, HASHED, FAILOVER, WITH_BACKUP, FAILING_CLOSED, UDP)
KEEPING_CLIENTS = (STICKY, HASHED, FAILOVER, WITH_BACKUP)

PLACES = ((NODE, OTHER_BARE), (BARE, OTHER_BARE), (BARE, LOCAL))
SERVICES = [Service(number, *pair) for number, pair in enumerate(product(KINDS, PLACES), 1)]
CLIENTS = [
    Client(twin, service, source)
    for service in SERVICES
    for source in (SOURCES if service.kind in {STICKY, HASHED} else SOURCES[:1])
    for twin in TWINS
]

PAUSE_SECONDS = 1.2
LONGEST_PAUSE_SECONDS = 2.5
"""Clients may move after 3 s of silence. So a pause that a busy machine has stretched beyond this is repeated."""
LINK_AWAY_SECONDS = 25
"""The checks fail in this time, and the silence after that is long enough for a host to count as dead."""


class Day:
    """The clients of one day, and the harm that they meet on each of the two hosts."""

    def __init__(self, hosts: TwinHosts) -> None:
        self.hosts, self.cluster = hosts, hosts.cluster
        self.clients = [client for client in CLIENTS if client.service in hosts.services]
        self.harm = {twin: Counter[str]() for twin in TWINS}
        self.homes: dict[Client, str] = {}
        """The backend of each client that must not move."""

    def note(self, client: Client, what: str) -> None:
        self.harm[client.twin][f"{client.service}: {what}"] += 1

    async def settle(self) -> None:
        """Wait until the daemons see each other and use all backends, and find out where the clients belong."""
        await asyncio.to_thread(until, self._is_calm, lambda: self.cluster.log(OURS)[-3000:], 120)
        self.homes = {}
        answers = zip(self.clients, await self.visits(self.clients), strict=True)
        self.homes = {client: name for client, name in answers if client.service.kind in KEEPING_CLIENTS}

    def _is_calm(self) -> bool:
        try:
            if any(self.cluster.ask(node, "/v1/status")["state"] != "running" for node in DAEMONS):
                return False
            tables = [self.cluster.ask(node, "/v1/backends")["vips"] for node in DAEMONS]
        except DaemonUnreachable:
            return False
        in_use = sum(row["state"] == "in" for vips in tables for vip in vips for row in vip["backends"])
        return in_use == len(tables) * sum(1 if service.kind.has_backup else 2 for service in self.hosts.services)

    async def visit(self, client: Client, request: bytes = QUICK) -> str:
        """Make one request on a new connection."""
        with contextlib.closing(Connection(self.hosts, client)) as connection:
            answer = await connection.ask(request)
        if answer not in {MAIN, SECOND}:
            self.note(client, f"a new connection is lost ({answer})")
        elif answer != self.homes.get(client, answer):
            self.note(client, f"a client has moved to the {answer} backend")
        return answer

    async def visits(self, clients: Iterable[Client], request: bytes = QUICK) -> list[str]:
        """Start their visits one by one, because a burst would starve the daemons of the guest's only processor."""
        tasks = []
        for client in clients:
            tasks.append(asyncio.create_task(self.visit(client, request)))
            await asyncio.sleep(0.004)
        return await asyncio.gather(*tasks)

    async def with_traffic(self, event: Callable[[], object]) -> None:
        """Keep opening connections during a blocking call, without waiting for their answers."""
        async with asyncio.TaskGroup() as group:
            happening = group.create_task(asyncio.to_thread(event))
            while not happening.done():
                group.create_task(self.visits(self.clients))
                await asyncio.sleep(0.7)

    async def use(self, connections: Iterable[Connection], when: str) -> None:
        async def ask(connection: Connection) -> None:
            if (answer := await connection.ask()) not in {MAIN, SECOND}:
                self.note(connection.client, f"an open connection is lost {when} ({answer})")

        await asyncio.gather(*map(ask, connections))

    async def live(self, events: Callable[[Day], Awaitable[None]]) -> None:
        await self.settle()
        with contextlib.ExitStack() as stack:
            idle = [stack.enter_context(contextlib.closing(Connection(self.hosts, client))) for client in self.clients * 2]
            for connection in idle:
                await self.use([connection], "before the day")
            await events(self)
            await self.visits(self.homes)
            await self.settle()
            await self.use(idle, "while it is idle")


async def pause(day: Day, hosts: tuple[int, ...]) -> None:
    lengths: list[float] = []
    for _ in range(4):
        await day.with_traffic(lambda: lengths.append(day.hosts.pause(hosts, PAUSE_SECONDS)))
        if lengths[-1] <= LONGEST_PAUSE_SECONDS:
            return
        for moved in [what for what in day.harm[OURS] if "has moved" in what]:  # a longer pause excuses no lost connection
            del day.harm[OURS][moved]
        await day.settle()
    pytest.fail(f"this machine is too busy for a short pause: {lengths}")


async def a_node_pauses(day: Day) -> None:
    await pause(day, (NODE,))


async def a_host_without_a_daemon_pauses(day: Day) -> None:
    await pause(day, (BARE,))


async def the_clients_host_pauses(day: Day) -> None:
    await pause(day, TWINS)


async def the_own_link_is_away(day: Day) -> None:
    day.homes = {}  # this is no short pause
    await asyncio.to_thread(day.cluster.namespaces.take_down, TWINS)
    await asyncio.sleep(LINK_AWAY_SECONDS)
    # A VIP that fails closed has been told to refuse new connections while its checks fail.
    waiting = asyncio.create_task(day.visits(client for client in day.clients if client.service.kind is not FAILING_CLOSED))
    await asyncio.sleep(2)
    await asyncio.to_thread(day.cluster.namespaces.bring_up, TWINS)
    await waiting


async def the_daemons_restart(day: Day) -> None:
    cluster = day.cluster

    def restart() -> None:
        for node in (NODE, OURS):
            cluster.signal(node, signal.SIGTERM)
            cluster.wait_ended(node)
            cluster.start([node])
            cluster.wait_until(lambda node=node: cluster.ask(node, "/v1/status")["state"] != "waiting", "it is back", 120)

    restarting = asyncio.create_task(asyncio.to_thread(restart))
    while not restarting.done():
        await day.visits(day.clients)
        await asyncio.sleep(0.3)
    await restarting


async def a_few_requests_are_slow(day: Day) -> None:
    weighted = [client for client in day.clients if client.service.kind is WEIGHTED]
    cycle = sum(WEIGHTED.weights)
    for _ in range(12 * cycle):  # the canary earns a record of quick answers, beside which the main backend will look bad
        await day.visits(weighted)
    for client in weighted:  # directly after the canary's turn, all slow requests go to the main backend
        for _ in range(cycle):
            if await day.visit(client) == SECOND:
                break
    async with asyncio.TaskGroup() as group:
        for _ in range(8):
            await asyncio.sleep(0.4)  # the rules sample only so many connections in a second
            group.create_task(day.visits([client for client in day.clients if not client.source], SLOW))
        await asyncio.sleep(3)
        rounds = [await day.visits(weighted) for _ in range(2 * cycle)]
        await day.visits(day.clients)
        day.hosts.slow_ones_end.set()
    for client, answers in zip(weighted, zip(*rounds, strict=True), strict=True):
        if answers.count(SECOND) > 4:  # twice its share
            day.note(client, f"the canary has got {answers.count(SECOND)} of {len(answers)} requests")


@pytest.fixture(scope="module")
def runner() -> Iterator[asyncio.Runner]:
    with asyncio.Runner() as made:
        yield made


@pytest.fixture(scope="module")
def hosts(runner: asyncio.Runner, forward: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwinHosts]:
    with DaemonCluster(SIZE, tmp_path_factory.mktemp("days")) as cluster, contextlib.ExitStack() as stack:
        # Another node would balance routed packets again.
        services = [service for service in SERVICES if forward == MASQUERADE or NODE not in service.places]
        made = TwinHosts(cluster, services, forward, stack)
        runner.run(made.start())
        runner.run(Day(made).settle())  # these visits do not count, because the VIPs' addresses follow the table
        yield made


@pytest.mark.parametrize(
    "events",
    [
        a_few_requests_are_slow,
        a_host_without_a_daemon_pauses,
        a_node_pauses,
        the_clients_host_pauses,
        the_daemons_restart,
        the_own_link_is_away,
    ],
)
@also_with_route
def test_a_vip_does_no_worse_than_plain_ipvs(
    runner: asyncio.Runner, hosts: TwinHosts, events: Callable[[Day], Awaitable[None]]
) -> None:
    day, logged = Day(hosts), len(hosts.cluster.log(OURS))
    runner.run(day.live(events))
    print(hosts.cluster.log(OURS)[logged:])  # noqa: T201 - pytest shows it if the test fails
    assert not day.harm[PLAIN], "the day was not harmless"
    assert not day.harm[OURS], "\n".join(f"{what}, {count} times" for what, count in sorted(day.harm[OURS].items()))
