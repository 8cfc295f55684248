"""Where the scenario plays: the cluster, the client and the tasks, the clock that ticks meanwhile, and what came of it."""

import math
import selectors
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any, Final, Self

from demo.floating import Floating
from demo.hanging import entries_of
from demo.load import HANGING_SECONDS, VIP
from demo.processes import Child, now
from demo.record import Record, Request, percentile, shares
from demo.tasks import PORT, Containers, Tasks
from pyminuteman.addresses import format_endpoint
from pyminuteman.api.client_errors import DaemonError
from pyminuteman.ipvs import IPVSTable
from tests.support.cluster.daemon_cluster import DaemonCluster

SIZE: Final = 5
NAMES: Final = tuple(f"n{node}" for node in range(SIZE))
CLIENT: Final = 0
"""The node that the client is on, and that is asked what there is to see. Nothing happens to it."""
HOLDER: Final = 3
"""The node that has the floating address, until it panics."""
TICK_SECONDS: Final = 0.5
POLL_SECONDS: Final = 0.02
RECENT_SECONDS: Final = 2.0
_HANGING_SHOWN: Final = 5
"""After that many, requests hang for the same reason, and reading the tables would hold up the show."""
_UNTOLD: Final = frozenset({"sync", "source_good", "host", "vip_added", "vip_changed", "vip_removed", "member_updated"})
"""Kinds of events that say again what the demo says itself."""
Emit = Callable[..., None]


class ClaimFailed(Exception):
    """What the demo says of itself turned out not to be so. The text says what was claimed and what was seen."""


@dataclass
class Step:
    """One step of the scenario, and what it came to."""

    number: int
    title: str
    began: float = field(default_factory=now)
    ended: float = 0.0
    claims: list[str] = field(default_factory=list)
    seen: list[str] = field(default_factory=list)
    """What the summary is to say of it."""
    missed: list[str] = field(default_factory=list)
    """The claims that did not hold, if the demo kept going. The summary shows them instead of `seen`."""


@dataclass(frozen=True)
class Repair:
    """The death of a task or a node, in the time of :func:`now`, and how many seconds later all other kernels had done what."""

    began: float
    zero_seconds: float
    gone_seconds: float | None = None

    @property
    def over(self) -> float:
        """When no kernel chose the dead task any more."""
        return self.began + self.zero_seconds

    def touches(self, request: Request) -> bool:
        """Whether it was sent, or under way, when a kernel might still choose the task that had died."""
        return request.started <= self.over and request.started + request.seconds >= self.began


@dataclass
class Traffic:
    """A client's process, and what it has reported."""

    child: Child
    record: Record = field(default_factory=Record)
    sent: int | None = None
    """Requests it started since it was last told to; known once it has stopped."""
    ended_until: float = -math.inf
    """All requests that began before this time are in the record."""
    hanging: list[Any] = field(default_factory=list)
    """The rows of :attr:`demo.load.Client.hanging` that have not been looked at."""

    def receive(self) -> None:
        """Take in the reports that have arrived."""
        for message in self.child.channel.receive():
            self.record.add(message.get("finished", ()))
            self.hanging += message.get("hanging", ())
            self.sent = message.get("started", self.sent)
            self.ended_until = message.get("ended_until", self.ended_until)


class Stage:
    """The state of the show. ``play`` lets time pass; everything else is done at once. Close it, or use ``with``."""

    def __init__(
        self, cluster: DaemonCluster, client: Child, outside: Child, tasks: Tasks, emit: Emit, *, keep_going: bool = False
    ) -> None:
        """Take what :mod:`demo.inside` set up. With ``keep_going``, a claim that does not hold is noted and not raised."""
        self.cluster: Final = cluster
        self.client: Final = Traffic(client)
        self.outside: Final = Traffic(outside)
        """The client of the floating address."""
        self.floating: Final = Floating(cluster, SIZE)
        self.tasks: Final = tasks
        self.record: Final = self.client.record
        self.steps: Final[list[Step]] = []
        self.desired: dict[str, int] = {}
        """What every kernel is to have behind the VIP: weights by node."""
        self.silent: Final[set[int]] = set()
        """Nodes that have died."""
        self.repairs: Final[list[Repair]] = []
        self._hung: Final[list[list[str]]] = []
        """What was shown of each request that hung."""
        self._emit: Final = emit
        self._keep_going: Final = keep_going
        self._began: Final = now()
        self._states: dict[str, str] = {}
        self._event: int = cluster.ask(CLIENT, "/v1/events?format=json&since=0")["newest"]
        self._selector: Final = selectors.DefaultSelector()
        for traffic in (self.client, self.outside):
            self._selector.register(traffic.child.channel, selectors.EVENT_READ, traffic)
        self._stack: Final = ExitStack()
        self._tables: Final[list[IPVSTable]] = [self._stack.enter_context(cluster.table(node)) for node in range(SIZE)]
        self._names: Final = {cluster.address(node): name for node, name in enumerate(NAMES)}
        if tasks.containers:
            self._names[Containers.ADDRESS] = tasks.containers.name

    def __enter__(self) -> Self:
        """Nothing more to do."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the tables."""
        self._stack.close()

    # Steps and what they claim

    @property
    def step(self) -> Step:
        """The present one."""
        return self.steps[-1]

    @property
    def alive(self) -> list[int]:
        """The nodes that have not died."""
        return [node for node in range(SIZE) if node not in self.silent]

    def begin(self, title: str, total: int) -> None:
        """The next step."""
        self.end()
        self.steps.append(Step(len(self.steps) + 1, title))
        self._emit("step", number=self.step.number, total=total, title=title)

    def end(self) -> None:
        """End the present step, if there is one."""
        if self.steps and not self.step.ended:
            self.no_failures()
            self.step.ended = now()
            self._emit("step_end", **self._so_far(), **self.describe(self.step))

    def note(self, text: str) -> None:
        """Say what is done."""
        self._emit("note", text=text)

    def claim(self, holds: bool, text: str, otherwise: str = "") -> None:
        """Assert something.

        Raises:
            ClaimFailed: It is not so.
        """
        if holds:
            self.step.claims.append(text)
            self._emit("claim", text=text)
            return
        but = f"; but {otherwise}" if otherwise else ""
        reason = f"step {self.step.number} ({self.step.title}): claimed that {text}{but}"
        if not self._keep_going:
            raise ClaimFailed(reason)
        self.step.missed.append(reason)
        self._emit("missed", text=reason)

    def no_failures(self, text: str = "", *, outside: bool = False) -> None:
        """Assert that every attempt to connect has succeeded, and that only dying tasks have left requests unanswered.

        If so, ``text`` is shown as a claim that holds. ``outside`` chooses the client of the floating address.
        """
        if outside:  # each move of the address breaks open connections, also one that a stall of the machine has caused
            bad = self.outside.record.failures
        else:
            unexplained = [
                request for request in self.record.cut if not any(repair.touches(request) for repair in self.repairs)
            ]
            bad = self.record.failures + unexplained
        first = "; ".join(
            f"{request.error} after {request.seconds:.2f} s, {request.started - self.step.began:+.2f} s" for request in bad[:3]
        )
        if bad:
            claimed = "no request from outside fails" if outside else "no request fails"
            entries = "".join(f"\n  {line}" for lines in self._hung for line in lines)  # the dashboard has scrolled on
            self.claim(False, claimed, f"{len(bad)} did (from the step's beginning: {first}){entries}")
        elif text:
            self.claim(True, text)

    # What there is

    def rows(self, node: int) -> dict[str, int]:
        """What that node's kernel has behind the VIP: weights by node."""
        snapshot = self._tables[node].snapshot()
        return {
            self._names.get(str(row.address), str(row)): row.weight
            for service in snapshot
            if (service.key.address, service.key.port) == VIP
            for row in snapshot.destinations(service.key)
        }

    def say(self, node: int, weight: int = 1) -> None:
        """Have a node's source say that its task is there, after the task is."""
        address = self.cluster.address(node)
        self.tasks.start(NAMES[node], self.cluster.netns(node), address)
        row = f'[[vip.backend]]\naddress = "{address}"\nport = {PORT}\nweight = {weight}\n'
        floating = self.floating.document if node == CLIENT else ""
        self.cluster.say(node, f'{floating}[[vip]]\nlisten = "tcp://{VIP[0]}:{VIP[1]}"\nscheduler = "wrr"\n{row}')

    # The clock

    def play(self, seconds: float, *, until: Callable[[], bool] | None = None) -> bool:
        """Let time pass: take in what the client reports, and draw. Whether what was waited for has come.

        Raises:
            EOFError: The client has ended.
            DaemonEndedError: A daemon has, that nobody had killed.
        """
        end = now() + seconds
        tick_at = now()
        while not (done := until is not None and until()) and now() < end:
            wait = max(min(end, tick_at) - now(), 0.0)
            for ready, _ in self._selector.select(wait if until is None else min(wait, POLL_SECONDS)):
                ready.data.receive()
                self._show_hanging(ready.data)
            if now() >= tick_at:
                self.tick()
                tick_at = now() + TICK_SECONDS
        return done

    def _show_hanging(self, traffic: Traffic) -> None:
        """Ask every node, because the floating address may have moved during the request."""
        hanging, traffic.hanging = traffic.hanging, []
        for client, vip, is_connected in hanging[: _HANGING_SHOWN - len(self._hung)]:
            entries = []
            for node in self.alive:
                with self.cluster.namespaces.inside(node):
                    entries += [f"  {NAMES[node]} {line}" for line in entries_of(tuple(client), tuple(vip))]
            request = f"the request from {format_endpoint(*client)} to {format_endpoint(*vip)}"
            heading = f"{request} has no {'answer' if is_connected else 'connection'} after {HANGING_SECONDS:g} s"
            self._hung.append([heading, *(entries or ["  no node has an entry for it in conntrack or IPVS"])])
            for line in self._hung[-1]:
                self.note(line)

    def wait(self, what: str, true: Callable[[], bool], bound_seconds: float, *, since: float | None = None) -> float:
        """Play until something is so, and assert that it becomes so within the bound; the seconds it took.

        Args:
            what: "all kernels have it", say.
            true: Whether it is.
            bound_seconds: Generous: on a machine that is busy with other things nothing is quick.
            since: From when the seconds count; None: from now.
        """
        began = now() if since is None else since
        done = self.play(began + bound_seconds - now(), until=true)
        took = now() - began
        self.tick()  # what the daemons say of it comes first
        tables = "; ".join(f"{NAMES[node]} has {self.rows(node)}" for node in self.alive)
        self.claim(done, f"{what} after {took:.2f} s" if done else f"{what} within {bound_seconds:g} s", tables)
        return took

    def tick(self) -> None:
        """Send a picture of the present to the screen, and what the daemons have said since the last one."""
        self._ask()
        at = now()
        recent = [request for request in self.record.recent if request.started >= at - RECENT_SECONDS]
        latencies = [request.seconds * 1000 for request in recent if not request.error]
        parts = shares(recent)
        self._emit(
            "tick",
            seconds=at - self._began,
            nodes=[
                {
                    "name": name,
                    "state": self._states.get(name, ""),
                    "table": self.rows(node) if node in self.alive else None,
                    "requests": self.record.answered[name],
                    "share": parts.get(name, 0.0),
                }
                for node, name in enumerate(NAMES)
            ],
            rate=len(recent) / RECENT_SECONDS,
            p50=percentile(latencies, 50),
            p99=percentile(latencies, 99),
            **self._so_far(),
        )

    def _ask(self) -> None:
        """What the client's node sees. One that is too busy to answer is asked again at the next tick."""
        try:
            members = self.cluster.ask(CLIENT, "/v1/members")["members"]
            events = self.cluster.ask(CLIENT, f"/v1/events?format=json&since={self._event}")["events"]
        except DaemonError:
            return
        self._states = {member["name"]: member["status"] for member in members}
        for event in events:
            self._event = event["id"]
            if event["kind"] not in _UNTOLD:
                self._emit("said", node=NAMES[CLIENT], kind=event["kind"], text=event["text"])

    def _so_far(self) -> dict[str, int]:
        record = self.record
        return {"requests_so_far": len(record.requests), "failed_so_far": len(record.failures), "late_so_far": record.late}

    # The end

    def describe(self, step: Step) -> dict[str, Any]:
        """A step for the summary; its numbers are final once every request has ended."""
        requests = self.record.since(step.began, step.ended or math.inf)
        return {
            "number": step.number,
            "title": step.title,
            "seconds": round((step.ended or now()) - step.began, 2),
            "requests": len(requests),
            "failed": sum(request.failed for request in requests),
            "late": sum(request.late for request in requests),
            "seen": step.missed or step.seen,
            "claims": step.claims,
        }

    def summary(self) -> dict[str, Any]:
        """Everything, for people and for ``--json``."""
        latencies = [request.seconds * 1000 for request in self.record.requests if not request.error]
        repair = next((repair for repair in self.repairs if repair.gone_seconds is not None), None)
        return {
            "seconds": round(now() - self._began, 1),
            "requests": len(self.record.requests),
            "failed": len(self.record.failures),
            "late": self.record.late,
            "harm": self.harm(*self.repairs) if self.repairs else None,
            "weight_zero_seconds": None if repair is None else round(repair.zero_seconds, 2),
            "gone_seconds": None if repair is None else round(repair.gone_seconds or 0, 2),
            "p50_ms": round(percentile(latencies, 50), 2),
            "p99_ms": round(percentile(latencies, 99), 2),
            "steps": [self.describe(step) for step in self.steps],
        }

    def harm(self, *repairs: Repair) -> dict[str, float]:
        """What deaths did to requests, as the client saw it.

        Of those that a kernel might still send to a task that had died: how many could not connect; how many the task had
        accepted and did not answer; how many were late, since TCP had to try again; the longest of these; and how long after
        the death the last of them all began.
        """
        bad = [request for request in self.record.requests if request.error or request.late]
        hit = [request for request in bad if any(repair.touches(request) for repair in repairs)]
        late = [request.seconds for request in hit if not request.error]
        last = max(
            (request.started - repair.began for repair in repairs for request in bad if repair.touches(request)), default=0.0
        )
        return {
            "failed": sum(request.failed for request in hit),
            "cut": sum(request.cut for request in hit),
            "late": len(late),
            "longest_seconds": round(max(late, default=0.0), 2),
            "begun_within_seconds": round(max(last, 0.0), 2),
        }


def realtime(at_ns: int) -> float:
    """A time of CLOCK_REALTIME as :func:`now` would have told it."""
    return now() - (time.time_ns() - at_ns) / 1e9


def as_equal_shares(names: Iterable[str]) -> Mapping[str, float]:
    """What each gets when all get the same."""
    listed = list(names)
    return {name: 1 / len(listed) for name in listed}
