"""One host with one VIP on a virtual clock: a model of IPVS and of the sampling rules, and the daemon's real decisions."""

from collections.abc import Callable
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Final

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.backends.knowledge import Knowledge, LocalNews
from pyminuteman.controller.backends.probes.schedule import Probes
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.controller.backends.watchers.outliers import Outliers
from pyminuteman.host.second_chance.packets import Segment
from pyminuteman.ipvs import Destination
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, BackendKey
from pyminuteman.vips.resolution import Reach, Reason
from pyminuteman.vips.table.desired import DesiredTable

OWN_ADDRESS: Final = "10.0.0.1"
_SAMPLES_PER_SECOND, _SAMPLES_OF_A_BACKEND = 200, 20  # as in pyminuteman.host.second_chance.sampling
_READ_PAUSE_SECONDS: Final = 0.03
_SYNC_SECONDS: Final = 0.01
_ACTIVE_COST: Final = 256
"""``wlc`` counts an open connection as this many closed ones (``ip_vs_dest_conn_overhead``)."""


class Limit:
    """A rate limit of the packet filter, whose burst is one second's worth."""

    def __init__(self, per_second: int) -> None:
        self._per_second = per_second
        self._tokens, self._at = float(per_second), 0.0

    def allows(self, now: float) -> bool:
        self._tokens, self._at = min(self._per_second, self._tokens + (now - self._at) * self._per_second), now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True


@dataclass(slots=True, eq=False)
class Row:
    """A destination in the kernel. The threshold works as in ip_vs_conn.c."""

    key: BackendKey
    samples: Limit
    weight: int = 0
    threshold: int = 0
    is_overloaded: bool = False
    active: int = 0
    inactive: int = 0

    @property
    def is_open(self) -> bool:
        return self.weight > 0 and not self.is_overloaded

    def write(self, wanted: Destination) -> None:
        self.weight = wanted.weight
        if not wanted.upper_threshold:
            self.threshold, self.is_overloaded = 0, False
        elif not self.threshold:  # see pyminuteman.controller.kernel.trials
            self.threshold = self.active + self.inactive + wanted.upper_threshold

    def open(self) -> None:
        self.active += 1
        self.is_overloaded = 0 < self.threshold <= self.active + self.inactive

    def close(self) -> None:
        self.active -= 1
        self.inactive += 1

    def expire(self) -> None:
        self.inactive -= 1
        if 4 * (self.active + self.inactive) < 3 * self.threshold:
            self.is_overloaded = False


class SamplingHost:
    """The host. No probe is sent, because every handshake succeeds.

    Attributes:
        after_sync: Called with the backends that the daemon passes over or has on trial, whenever it has written the table.
    """

    def __init__(self, *, is_sampling: bool) -> None:
        self.now = 0.0
        self.rows: dict[BackendKey, Row] = {}
        self.after_sync: Callable[[frozenset[BackendKey]], None] = lambda _: None
        self._is_sampling = is_sampling
        self._table = DesiredTable(own_addresses=[OWN_ADDRESS])
        self._states = BackendStates(self._table, Probes(seeded("sampling host")))
        self._outliers = Outliers(self._states)
        self._events: list[tuple[float, int, Callable[[], object]]] = []
        self._order = count()
        self._is_round_robin, self._last = False, 0
        self._samples, self._closings = Limit(_SAMPLES_PER_SECOND), Limit(_SAMPLES_PER_SECOND)
        self._unread: list[Segment] = []
        self._read_at = -inf

    # The clock

    def call_at(self, time: float, action: Callable[[], object]) -> None:
        heappush(self._events, (time, next(self._order), action))

    def run_until(self, end: float) -> None:
        while True:
            due = self._events[0][0] if self._events else inf
            self.now = min(due, self._outliers.due, end)
            if self.now == end:
                return
            if self.now == due:
                heappop(self._events)[2]()
            else:
                self._review()

    # The kernel

    def schedule(self) -> Row:
        """Choose the backend of a new connection."""
        rows = list(self.rows.values())
        if self._is_round_robin:
            row = next(row for row in rows[self._last + 1 :] + rows if row.is_open)
            self._last = rows.index(row)
        else:
            row = min((row for row in rows if row.is_open), key=_load)
        row.open()
        return row

    def draws(self, row: Row) -> bool:
        """Whether the rules sample a new connection."""
        return self._is_sampling and row.samples.allows(self.now) and self._samples.allows(self.now)

    def report_closing(self, segment: Segment) -> None:
        """A client's FIN or reset has a rate limit of its own."""
        if self._closings.allows(self.now):
            self.report(segment)

    def report(self, segment: Segment) -> None:
        if not self._unread:
            self._read_at = max(self.now, self._read_at + _READ_PAUSE_SECONDS)
            self.call_at(self._read_at, self._review)
        self._unread.append(segment)

    # The daemon

    def configure(self, vip: VIP) -> None:
        self._is_round_robin = vip.settings.scheduler == "rr"
        self._table.put(vip.key, [Claim(vip)])
        self._sync()

    def _review(self) -> None:
        self._outliers.note(self._unread, self.now)
        self._unread = []
        if self._outliers.review(self.now):
            self.call_at(self.now + _SYNC_SECONDS, self._sync)

    def _sync(self) -> None:
        known = Knowledge(local=LocalNews(lagging=self._outliers.lagging, is_full=self._outliers.is_full))
        self._states.adopt(at_once(self._states.deciding(known, self._states.decision, self.now)), self.now)
        state = self._table.refresh(lambda _: Reach.UP)
        for wanted in next(iter(state.services.values())):
            key = BackendKey(wanted.address, wanted.port)
            self.rows.setdefault(key, Row(key, Limit(_SAMPLES_OF_A_BACKEND))).write(wanted)
        self.after_sync(frozenset(exclusion.backend for exclusion in state.exclusions if exclusion.reason is Reason.LAGGING))


def _load(row: Row) -> float:
    return (_ACTIVE_COST * row.active + row.inactive) / row.weight
