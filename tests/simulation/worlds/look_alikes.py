"""Seeded days that test when a backend is passed over for what its clients meet. One host has one VIP.

1. On an *innocent* day every backend is healthy, but the protocols look like faults. No backend may be passed over for more
   than a moment, and no more requests may fail than without samples.
2. On a *grey* day one or two backends accept connections and fail. They must be passed over soon, and return when mended.
3. On a *hostile* day a client makes the backends of its choice look bad.

On all days, at most half of the backends and of the weight is passed over, and no backup is used.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from math import exp, inf, log
from statistics import median
from typing import Final

from pyminuteman.controller.backends.evidence.comparison import PAUSE_MAX_SECONDS
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import WORLD, Story
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPSettings
from tests.simulation.worlds.calm_vips import happens
from tests.simulation.worlds.cluster import Outcome
from tests.simulation.worlds.conversations import FAULTS, PROTOCOLS, Server, Talk, converse
from tests.simulation.worlds.sampling_host import OWN_ADDRESS, SamplingHost

KINDS: Final = ("innocent", "innocent", "innocent", "grey", "grey", "hostile")
"""The kinds of day, which the seeds take in turn."""
MOMENT_SECONDS: Final = 3.0
"""The shortest pause of the rule, and a second to see the trial's answer."""
BAD_MAX, NOTICE_SECONDS = 20, 2.0
"""A grey backend is passed over at most so long after so many connections. Silence shows only after a second."""
RETURN_SECONDS: Final = 36.0
"""The longest pause of the rule, and a trial."""
_JUDGE_SECONDS: Final = 0.25
"""After a trial that has lapsed, a backend is used as usual until it is judged again."""
_RATE_MIN, _RATE_MAX = 0.2, 500.0
_IN_BURSTS: Final = ("idle pools", "scans that close", "scans that reset")
_PROMPT_FAULTS: Final = ("closes", "resets")
_ANSWERED: Final = ("requests", "servers that speak first", "half-closing clients")


@dataclass(slots=True)
class Spell:
    """A time in which a backend had weight 0 because it lagged.

    Attributes:
        allowed_until: The latest end for a backend without a fault.
    """

    key: BackendKey
    start: float
    end: float
    allowed_until: float


class Day:
    """What a seed draws, and what comes of it. The clients are the same with and without samples."""

    def __init__(self, seed: int, story: Story, *, is_sampling: bool = True) -> None:
        self.rng = rng = seeded("look-alikes", seed)
        self.host = SamplingHost(is_sampling=is_sampling)
        self.host.after_sync = self._synced
        self.story = story
        self.findings: list[str] = []
        self.failed = 0
        self.spells: list[Spell] = []
        self.rate = exp(rng.uniform(log(_RATE_MIN), log(_RATE_MAX)))
        self.seconds = min(300.0, max(20.0, 1000 / self.rate))
        self.vip = self._draw_vip()
        self.ordinary = [backend.key for backend in self.vip.backends if not backend.backup]
        self.servers = {backend.key: Server() for backend in self.vip.backends}
        self.faults: dict[BackendKey, str] = {}
        self.met_fault: dict[BackendKey, list[float]] = {}
        self._work_seconds = rng.choice((0.002, 0.05, 0.3))
        self.log(f"{self.rate:.1f} connections a second come for {self.seconds:.0f} s; a request takes {self._work_seconds} s")
        self._out: dict[BackendKey, Spell] = {}
        self._ports = count()
        self.host.configure(self.vip)
        self.in_use = [key for key, row in self.host.rows.items() if row.weight]

    def _draw_vip(self) -> VIP:
        rng = self.rng
        number, prefer = rng.choice((2, 3, 4, 4, 6, 12)), rng.choice(("", "", "", "host"))
        near = rng.randint(1, number) if prefer else 0
        weights = rng.choice(((1,), (1,), (1, 2, 5)))
        backends = [
            Backend(OWN_ADDRESS if at < near else f"10.0.1.{at + 1}", 8000 + at, weight=rng.choice(weights))
            for at in range(number)
        ]
        settings = VIPSettings(scheduler=rng.choice(("rr", "wlc")), prefer=prefer)
        self.log(
            f"{settings.scheduler} has the weights {[backend.weight for backend in backends]}, and prefers the first {near}"
        )
        if happens(rng, 0.3):
            backends.append(Backend("10.0.2.1", 8999, backup=True))
        return VIP.tcp("11.0.0.1", 80, backends, settings)

    def log(self, what: str) -> None:
        self.story.tell(self.host.now, WORLD, what)

    # Clients

    def add_clients(self, protocol: str, share: float, *, start: float = 0.0) -> None:
        """Let this share of the day's rate speak a protocol, at random times."""
        rng = self.rng
        at_once = rng.choice((1, 10, 50)) if protocol in _IN_BURSTS else 1
        self.log(f"{share:.0%} are {protocol}, {at_once} at a time, from {start:.0f} s on")
        time = start
        while (time := time + rng.expovariate(share * self.rate / at_once)) < self.seconds:
            for at in range(at_once):
                self.host.call_at(time + at * 0.002, partial(self._connect, PROTOCOLS[protocol](rng, self._work_seconds)))

    def _connect(self, talk: Talk) -> None:
        row = self.host.schedule()
        if fault := self.faults.get(row.key):
            talk = FAULTS[fault](talk)
            self.met_fault.setdefault(row.key, []).append(self.host.now)
        self.failed += converse(self.host, row, self.servers[row.key], talk, next(self._ports))

    # What happens to servers

    def pause(self) -> None:
        """One server or all of them stop for a moment, as for a garbage collection."""
        start, seconds = self.rng.uniform(0, self.seconds), self.rng.uniform(0.5, 2.5)
        keys = self.rng.choice((self.ordinary, [self.rng.choice(self.in_use)]))
        self.log(f"{len(keys)} servers will pause at {start:.1f} s for {seconds:.1f} s")
        for key in keys:
            self.servers[key].pauses.append((start, start + seconds))

    def join_late(self) -> None:
        late, time = self.rng.choice(self.ordinary), self.rng.uniform(0, self.seconds)
        self.log(f"{late} will join at {time:.1f} s")
        self.host.rows.clear()
        self.host.configure(replace(self.vip, backends=tuple(backend for backend in self.vip.backends if backend.key != late)))
        self.host.call_at(time, partial(self.host.configure, self.vip))

    def overload(self) -> None:
        """All servers get more connections than they can accept, for a third of the day."""
        load = self.rng.uniform(1.1, 2.0)
        self.log(f"the load will be {load:.0%} from {self.seconds / 3:.0f} s on")
        self.host.call_at(self.seconds / 3, partial(self._set_load, load))
        self.host.call_at(self.seconds * 2 / 3, partial(self._set_load, 0.0))

    def _set_load(self, load: float) -> None:
        is_weighted = self.vip.settings.scheduler == "wlc"
        sizes = {backend.key: backend.weight if is_weighted else 1 for backend in self.vip.backends}
        for key, server in self.servers.items():
            server.gap_seconds = load * sum(sizes[backend] for backend in self.in_use) / sizes[key] / self.rate

    def break_down(self, key: BackendKey, fault: str, start: float, end: float) -> None:
        self.log(f"{key} {fault} from {start:.1f} s to {end:.1f} s")
        self.host.call_at(start, partial(self.faults.__setitem__, key, fault))
        self.host.call_at(end, partial(self.faults.pop, key))
        if fault == "is frozen":
            self.servers[key].pauses.append((start, end))

    # What the daemon does

    def run(self) -> None:
        self.host.run_until(self.seconds)

    def _allowed_until(self, key: BackendKey) -> float:
        """A server whose queue outlasts those of most others really is slow, and returns as one that was mended does."""
        own = self.servers[key].queued_until
        others = [self.servers[other].queued_until for other in self.ordinary if other != key]
        if own > median(others) + 1:
            return max(own + RETURN_SECONDS, self.host.now + MOMENT_SECONDS)
        return self.host.now + MOMENT_SECONDS

    def _synced(self, lagging: frozenset[BackendKey]) -> None:
        rows, now = self.host.rows, self.host.now
        out = {key for key in lagging if not rows[key].weight}
        for key in sorted(out - self._out.keys()):
            self.log(f"{key} is passed over")
            self._out[key] = Spell(key, now, self.seconds, self._allowed_until(key))
            self.spells.append(self._out[key])
        for key in sorted(self._out.keys() - out):
            self.log(f"{key} {'is on trial' if key in lagging else 'is back'}")
            self._out.pop(key).end = now
        if 2 * len(lagging) > len(self.ordinary) or self.is_most_of_the_weight(lagging):
            self.findings.append(f"more than half of the backends are passed over at {now:.1f} s")
        if any(row.weight for key, row in rows.items() if key not in self.ordinary):
            self.findings.append(f"a backup is used at {now:.1f} s")

    def is_most_of_the_weight(self, keys: Collection[BackendKey]) -> bool:
        weights = {backend.key: backend.weight for backend in self.vip.backends if not backend.backup}
        return 2 * sum(weights.get(key, 0) for key in keys) > sum(weights.values())


def _check_healthy(day: Day, keys: Collection[BackendKey]) -> None:
    for spell in day.spells:
        if spell.key in keys and spell.end > spell.allowed_until:
            day.findings.append(f"the healthy {spell.key} is passed over from {spell.start:.1f} s to {spell.end:.1f} s")


def _check_grey(day: Day, key: BackendKey, start: float, end: float) -> None:
    met = day.met_fault.get(key, [])
    spells = [spell for spell in day.spells if spell.key == key and spell.end > start]
    if spells and spells[-1].end > end + RETURN_SECONDS:
        day.findings.append(f"the mended {key} is still passed over at {spells[-1].end:.1f} s")
    if day.is_most_of_the_weight(day.met_fault):
        return  # not all of them may be passed over
    out_at = spells[0].start if spells else inf
    due = met[BAD_MAX - 1] + NOTICE_SECONDS if len(met) >= BAD_MAX else inf
    if due < min(out_at, end):
        day.findings.append(f"the grey {key} is not passed over by {due:.1f} s, and gets {len(met)} connections")
    later = sum(time > out_at for time in met)
    if later > BAD_MAX + (end - start) / PAUSE_MAX_SECONDS + day.rate * _JUDGE_SECONDS:
        day.findings.append(f"the grey {key} gets {later} more connections after it was passed over")


def _play_innocent(day: Day) -> None:
    rng = day.rng
    protocols = rng.sample(list(PROTOCOLS), rng.randint(1, 3))
    if happens(rng, 0.6):
        protocols[0] = "requests"
    parts = [rng.choice((1, 3, 10)) for _ in protocols]
    day.add_clients(protocols[0], parts[0] / sum(parts))
    for protocol, part in zip(protocols[1:], parts[1:], strict=True):
        day.add_clients(protocol, part / sum(parts), start=rng.choice((0.0, day.seconds / 2)))
    for event in day.pause, day.join_late, day.overload:
        if happens(rng, 0.25):
            event()
    day.run()


def _innocent(day: Day, seed: int) -> None:
    _play_innocent(day)
    _check_healthy(day, day.ordinary)
    if not day.spells:
        return  # the day would be the same without samples
    plain = Day(seed, Story(), is_sampling=False)
    _play_innocent(plain)
    if day.failed > plain.failed:
        day.findings.append(f"{day.failed} requests fail, and only {plain.failed} without samples")


def _grey(day: Day, _seed: int) -> None:
    rng = day.rng
    start, end = day.seconds / 3, day.seconds
    day.seconds += RETURN_SECONDS + MOMENT_SECONDS
    protocol = rng.choice(_ANSWERED)
    day.add_clients(protocol, 1.0)
    faults = list(FAULTS)
    if protocol == "half-closing clients":
        faults.remove("closes")  # a server that closes after its client looks the same as one that is scanned
    if len(day.in_use) == 1:
        faults = [fault for fault in faults if fault in _PROMPT_FAULTS]  # idle siblings cannot show that they are quicker
    victims = rng.sample(day.in_use, min(rng.randint(1, 2), max(1, len(day.in_use) // 2)))
    for key in victims:
        day.break_down(key, rng.choice(faults), start, end)
    day.run()
    for key in victims:
        _check_grey(day, key, start, end)
    _check_healthy(day, set(day.ordinary).difference(victims))


def _hostile(day: Day, _seed: int) -> None:
    """The worst client makes all connections, knows where each has landed, and provokes any fault there."""
    rng = day.rng
    day.seconds /= 2  # these days cost the most
    day.add_clients("requests", 1.0)
    for key in rng.sample(day.ordinary, rng.randint(len(day.ordinary) // 2 + 1, len(day.ordinary))):
        day.break_down(key, rng.choice(("closes", "resets", "is slow")), rng.uniform(0.1, 0.7) * day.seconds, day.seconds)
    day.run()


def run_seed(seed: int, story: Story | None = None) -> Outcome:
    """Run the day of a seed."""
    story = story or Story()
    day, kind = Day(seed, story), KINDS[seed % len(KINDS)]
    day.log(f"the day is {kind}")
    {"innocent": _innocent, "grey": _grey, "hostile": _hostile}[kind](day, seed)
    return Outcome(seed, tuple(day.findings), tuple(story.last()), {"passed over": len(day.spells)})
