"""A look at what has changed comes to the same as a look at all there is, whatever happens."""

from dataclasses import replace
from functools import partial
from random import Random

import pytest

from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.sync import KernelSync
from pyminuteman.controller.kernel.sync_steps import SyncResult
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.ipvs import Destination, IPVSTable, Protocol, Service, ServiceKey, Timeouts
from pyminuteman.ipvs.records import Command
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPName, VIPSettings
from pyminuteman.vips.resolution import Adjustments, Reach
from pyminuteman.vips.table.desired import DesiredState, DesiredTable

OPTIONS = ReconcilerOptions(managed=("11.0.0.0/8",), drain_seconds=0)
KEYS = [VIPKey.tcp(f"11.0.0.{last}", 80) for last in range(1, 7)]
KEYS += [VIPKey.tcp(VIPName(f"/{name}", "marathon"), 80) for name in "abc"] + [VIPKey.tcp("12.0.0.1", 80)]
FOREIGN = Service.tcp("11.0.0.6", 80, scheduler="rr")
HOSTS = [f"10.0.0.{last}" for last in range(1, 7)]


class Side:
    """A programmer with its kernel; one that forgets looks at everything each time."""

    def __init__(self, *, forgets: bool) -> None:
        self.now, self.forgets = 0.0, forgets
        self.kernel = FakeKernel()
        self.kernel.carry_out(Command.ADD_SERVICE, FOREIGN.packed)
        self.ledger = Ledger(None, boot="")
        self.programmer = KernelSync(self.ledger, OPTIONS)
        self.table = IPVSTable(
            scope=self.programmer.scope, drain=self.programmer.drain_policy, backend=self.kernel, clock=lambda: self.now
        )
        self.announced: list[frozenset[ServiceKey]] = []

    def look(self, state: DesiredState, now: float, *, audit: bool, confirms: bool, held: SyncResult | None) -> SyncResult:
        self.now = now
        if self.forgets:
            self.programmer._last = None
        confirmed = held.losses.held if confirms and held is not None else None
        done = self.programmer.carry_out(
            self.table, state, audit=audit, now=now, announced=self.announced[-2:], confirmed=confirmed
        )
        self.announced.append(done.served)
        return done

    def came_to(self, done: SyncResult) -> tuple[object, ...]:
        told = replace(done, made=None, report=None)  # type: ignore[arg-type]
        return told, done.report.draining, self.kernel.read(), self.ledger.keys, self.programmer._drains


def random_claim(rng: Random, key: VIPKey) -> Claim:
    hosts = rng.sample(HOSTS, rng.randrange(len(HOSTS)))
    backends = tuple(Backend(host, 80, rng.choice((0, 1, 1, 1, 2)), host) for host in hosts)
    return Claim(VIP(key, backends, VIPSettings(rng.choice(("wlc", "wlc", "mh")), drain_seconds=rng.choice((0, 0, 5)))))


@pytest.mark.parametrize("seed", range(6))
def test_a_partial_sync_equals_a_full_sync(seed: int) -> None:
    rng = Random(seed)  # noqa: S311 - of a test
    one, all_ = Side(forgets=False), Side(forgets=True)
    desired, now, held, parts = DesiredTable(), 0.0, None, 0
    reach = dict.fromkeys(HOSTS, Reach.UP)
    for _ in range(120):
        now += rng.choice((0.1, 1.0, 20.0, 70.0))
        for key in rng.sample(KEYS, rng.choice((0, 1, 1, 2))):
            desired.put(key, [random_claim(rng, key)] if rng.random() < 0.8 else [])
        match rng.randrange(12):
            case 0:
                reach[rng.choice(HOSTS)] = rng.choice(tuple(Reach))
            case 1 | 5 | 6:  # often, so that some are withdrawn meanwhile, and go when it is known
                desired.set_unknown(rng.choice(((), (), KEYS[:3], (None,))))
            case 2:
                desired.adjust(Adjustments(drained_agents=frozenset(rng.sample(HOSTS, rng.randrange(2)))))
            case 3:
                options = replace(
                    OPTIONS, drain_seconds=rng.choice((0.0, 3.0)), max_loss_percent=rng.choice((30.0, 50.0, 100.0))
                )
                one.programmer.options = all_.programmer.options = options
            case 4:
                for side in (one, all_):
                    for found in list(side.kernel.services.values()):
                        row = Destination("10.9.9.9", 80)
                        side.kernel.carry_out(Command.ADD_DESTINATION, found.record, row.packed)
            case _:
                pass
        state = desired.refresh(reach.__getitem__)
        audit, confirms = rng.random() < 0.1, rng.random() < 0.2
        parts += one.programmer._last is not None and not audit
        found = [side.look(state, now, audit=audit, confirms=confirms, held=held) for side in (one, all_)]
        assert one.came_to(found[0]) == all_.came_to(found[1])
        there = {service.key for service in (*state.services, *one.kernel.read())}
        assert one.programmer._drains.keys() <= there, "no service is remembered for ever"
        held = found[0]
    assert parts > 30


def test_timeouts_that_are_set_are_kept_and_the_others_are_left_alone() -> None:
    side = Side(forgets=False)
    look = partial(side.look, DesiredState(), confirms=False, held=None)
    look(0.0, audit=True)
    assert side.kernel.timeouts() == Timeouts(900, 120, 300)
    side.programmer.options = replace(OPTIONS, udp_timeout_seconds=10)
    look(1.0, audit=True)
    assert side.kernel.timeouts() == Timeouts(900, 120, 10)
    side.kernel.set_timeouts(Timeouts(tcp=60, udp=500))
    look(2.0, audit=False)
    assert side.kernel.timeouts() == Timeouts(60, 120, 500)
    look(3.0, audit=True)
    assert side.kernel.timeouts() == Timeouts(60, 120, 10)


@pytest.mark.parametrize(
    ("protocol", "why", "drains"),
    [
        (Protocol.TCP, "withdrawn", True),
        (Protocol.TCP, "dead", False),
        (Protocol.SCTP, "withdrawn", True),
        (Protocol.SCTP, "out", False),
    ],
)
def test_which_backends_drain(protocol: Protocol, why: str, drains: bool) -> None:
    side, desired = Side(forgets=False), DesiredTable()
    key, settings = VIPKey(protocol, "11.0.0.1", 80), VIPSettings(drain_seconds=60)
    first, *others = (Backend(host, 80, 1, host) for host in HOSTS[:3])

    def look(*backends: Backend) -> list[str]:
        desired.replace([Claim(VIP(key, backends, settings))])
        side.look(desired.refresh(lambda _: Reach.UP), 1.0, audit=False, confirms=False, held=None)
        return sorted(row.address for row in side.kernel.read().destinations(ServiceKey(protocol, "11.0.0.1", 80)))

    assert look(first, *others) == HOSTS[:3]
    side.kernel.connect(ServiceKey(protocol, "11.0.0.1", 80), Destination(first.address, 80), active=1)
    if why == "dead":
        desired.set_removed(dead=frozenset({first.key}), dismissed=frozenset())
    elif why == "out":
        desired.adjust(Adjustments(unhealthy=frozenset({(None, first.key)})))
    assert look(*others, *[first] * (why == "out")) == HOSTS[not drains : 3]
