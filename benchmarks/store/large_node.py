"""A node that knows of many backends, as its API sees it: a hundred backends a VIP, a hundred a host, all in its kernel."""

import time
from dataclasses import dataclass, field, replace

import trio

from benchmarks.store.workload import node_ids
from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.kernel.status import KernelStatus
from pyminuteman.controller.outcomes import Outcome
from pyminuteman.controller.status.snapshot import Moment, Observation, StoreSummary
from pyminuteman.ipvs import Connections, Counters, DestinationStatistics, Rates, ServiceKey, ServiceStatistics
from pyminuteman.membership import Member, MemberStatus, Record
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.policy import Judgement
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable

_wall = time.time  # noqa: TID251 - shown to people
EACH = 100
"""Backends of a VIP, and of a host."""


def address(host: int) -> str:
    return f"10.0.{host >> 8}.{host & 255}"


def vip(number: int, turn: int = 0) -> VIP:
    """``turn`` tells one time from the next: a task came back on another port."""
    key = VIPKey.tcp(f"11.0.{number >> 8}.{number & 255}", 80)
    ports = [30_000 + number % 1000, 31_000 + (number + turn) % 1000]
    return VIP(key, tuple(Backend(address(at), ports[at == 0 and turn > 0], agent=address(at)) for at in range(EACH)))


@dataclass
class LargeNode:
    """What the API asks of a node."""

    backends: int
    events: EventLog = field(default_factory=EventLog)

    def __post_init__(self) -> None:
        nodes = node_ids(max(self.backends, EACH * EACH) // EACH)
        records = [
            Record(
                id=node, epoch=7, version=1, name=f"n{at}", endpoint=Endpoint(address(at), 61420), neighbours=tuple(nodes[:5])
            )
            for at, node in enumerate(nodes)
        ]
        self._claims = {
            claim.vip.key: claim
            for claim in (self._claim(vip(number), nodes[number % EACH]) for number in range(self.backends // EACH))
        }
        self._nodes = nodes
        self._table = DesiredTable(own_addresses=[address(0)])
        self._table.replace(self._claims.values())
        desired = self._table.refresh(lambda _: Reach.UP)
        row = DestinationStatistics(
            Counters(1000, 10_000, 2000, 3_000_000, 4_000_000), Rates(1, 2, 3, 4, 5), Connections(5, 6, 0)
        )
        self._statistics = {
            service.key: ServiceStatistics(service, row.counters, row.rates, dict.fromkeys(found, row))
            for service, found in desired.services.items()
        }
        outcomes: dict[tuple[ServiceKey, BackendKey], Outcome] = {
            (service.key, BackendKey(backend.address, backend.port)): Outcome(900, 1)
            for service, found in desired.services.items()
            for backend in found
        }
        self._seen = Observation(
            moment=Moment(_wall(), trio.current_time()),
            software="pyminuteman",
            started_at=_wall(),
            cluster="bench",
            me=records[0],
            members={record.id: Member(record, MemberStatus.ALIVE, trio.current_time()) for record in records[1:]},
            neighbours=tuple(nodes[1:6]),
            store=StoreSummary("gossip", ready=True, entries=self.backends),
            desired=desired,
            judgement=Judgement(tuple(self._claims.values())),
            kernels=(KernelStatus(services=len(desired.services), destinations=self.backends, last_sync_at=_wall()),),
            outcomes=outcomes,
        )

    @staticmethod
    def _claim(one: VIP, node: NodeId) -> Claim:
        return Claim(one, "file", str(node), vouched=frozenset(backend.address for backend in one.backends))

    def change(self, turn: int) -> None:
        """A task of the first VIP came back on another port, and the node has said so."""
        one = self._claim(vip(0, turn), self._nodes[0])
        self._claims[one.vip.key] = one
        self._table.put(one.vip.key, [one])
        desired = self._table.refresh(lambda _: Reach.UP)
        self._seen = replace(self._seen, desired=desired, judgement=Judgement(tuple(self._claims.values())))
        self.events.emit("backend_in", f"{one.vip.key}: a backend is in")

    async def observe_problems(self) -> Observation:
        return await self.observe()

    def with_checks(self, observation: Observation, _backends: object) -> Observation:
        return observation

    async def with_statistics(self, observation: Observation, *_services: object, **_options: bool) -> Observation:
        await trio.lowlevel.checkpoint()
        return replace(observation, statistics=self._statistics)

    async def observe(self, *, statistics: bool = False, **_options: bool) -> Observation:
        await trio.lowlevel.checkpoint()
        moment = Moment(_wall(), trio.current_time())
        return replace(self._seen, moment=moment, statistics=self._statistics if statistics else {})
