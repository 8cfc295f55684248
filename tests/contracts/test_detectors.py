"""The two failure detectors, that in Python and that in C: the same scripts have the same answers.

A script is what a detector hears, and when. At each of its moments all that is due is asked for, as the node's timers and the
pulse's thread do.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from math import inf
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.driver.pulse import options_of
from pyminuteman.membership.effects import Send
from pyminuteman.membership.messages import DisconnectReason, Heartbeat, IndirectProbe, IndirectReply, Probe
from pyminuteman.membership.protocol.failure_detector import FailureDetector
from pyminuteman.membership.protocol.steps import DeadlineDue, HeartbeatDue, LinkSilent, SetTimer, Step
from pyminuteman.membership.protocol.timers import TimerHeap
from pyminuteman.membership.security.native_lane import ffi, lib
from tests.membership.support import START, make_endpoint, make_peer, seeded
from tests.support.messages import node_id

pytestmark = pytest.mark.concurrent

CONFIG = replace(MembershipConfig(), heartbeat_jitter=0.0)
"""Without jitter, the one thing that is drawn: else both would have to draw the same."""
INTERVAL = CONFIG.heartbeat_interval_seconds
HELPERS = [make_peer(number) for number in range(20, 30)]
Answer = tuple[Any, ...]


class InPython:
    """The detector with the timers of a node."""

    def __init__(self, config: MembershipConfig) -> None:
        self._detector = FailureDetector(config, seeded(), lambda _: HELPERS)
        self._timers = TimerHeap()
        self._deadlines: dict[DeadlineDue, float] = {}
        self._silent: set[bytes] = set()

    def do(self, name: str, number: int, now: float, *more: int) -> Iterator[Answer]:  # noqa: C901 - a table
        detector, node = self._detector, node_id(number)
        steps: Sequence[Step] = ()
        if name == "watch":
            detector.unwatch(node)
            self._silent.discard(node)
            steps = detector.watch(make_peer(number), b"", INTERVAL, now)
        elif name == "forgive":
            detector.forgive(more[0] / 10, now)
        elif name == "introduce":
            detector.introduce()
        elif name == "suspect":
            steps = detector.suspect(node, now)
        elif detector.neighbour(node) is None:
            return
        elif name == "unwatch":
            detector.unwatch(node)
        elif name == "heard":
            steps = detector.heard(make_peer(number), now)
        elif name == "heartbeat":
            steps = detector.heartbeat(node, Heartbeat(more[0], more[1], more[2], 0, more[3]), now)
        elif name == "heard_indirectly":
            detector.heard_indirectly(node, more[0], now)
        elif name == "asked":
            steps = detector.asked(IndirectProbe(more[0], node), make_peer(more[1]), now)
        yield from self._say(steps)

    def answers(self, now: float) -> Iterator[Answer]:
        for timer, due in self._timers.pop(lambda _: now):
            assert isinstance(timer, HeartbeatDue)
            yield from self._say(self._detector.heartbeat_due(timer, due, now, 0))
        while answers := self._judge(now):
            yield from answers

    def _judge(self, now: float) -> list[Answer]:
        """The first neighbour whose time has come: what is found of one changes how patient we are with all."""
        for node, watch in self._detector.watches.items():
            timer = DeadlineDue(node, watch.serial)
            # Asked at each moment, and not only when a node would be woken: its timers may be late by what its health has
            # gained.
            while (
                node not in self._silent
                and min(self._deadlines.pop(timer, inf), self._detector.fresh_deadline(timer, now) or inf) <= now
            ):
                if answers := list(self._say(self._detector.deadline_due(timer, now))):
                    return answers
        return []

    def _say(self, steps: Sequence[Step]) -> Iterator[Answer]:
        for step in steps:
            match step:
                case SetTimer(DeadlineDue() as timer, due):
                    self._deadlines[timer] = due
                case SetTimer(timer, due):
                    self._timers.set(timer, due)
                case LinkSilent():
                    self._silent.add(step.node)
                    yield "silent", step.node, step.reason
                case Send(to, (message,), identify):
                    yield from said(to, message, identify=identify)

    def watched(self, now: float) -> dict[bytes, Answer]:
        found = self._detector.watches
        return {
            node: (
                self._detector.is_unsure(node),
                self._detector.is_doubtful(node),
                round(self._detector.timeout(watch, now), 9),
                round(now - watch.heard_at, 9),
            )
            for node, watch in found.items()
        }


def said(to: Endpoint, message: object, *, identify: bool) -> Iterator[Answer]:
    match message:
        case Heartbeat():
            yield "heartbeat", to, identify, message.number, message.echo, message.held_100us, message.round_ms
        case Probe():
            yield "probe", to, identify, message.number
        case IndirectProbe():
            yield "indirect probe", to, identify, message.number, message.target
        case IndirectReply():
            yield "indirect reply", to, identify, message.number, message.target


class InC:
    """The detector of the pulse, without the pulse."""

    def __init__(self, config: MembershipConfig) -> None:
        made = ffi.new("struct pmm_detector **")
        options = options_of(config)
        options.slack = 0
        assert lib.pmm_detector_new(made, options, 1) == 0
        self._detector = ffi.gc(made[0], lib.pmm_detector_free)

    def do(self, name: str, number: int, now: float, *more: int) -> Iterator[Answer]:
        detector, node = self._detector, node_id(number)
        if name == "watch":
            assert lib.pmm_detector_watch(detector, node, endpoint(make_endpoint(number)), INTERVAL, now) == 0
            helpers = ffi.new("struct pmm_endpoint[]", [endpoint(helper.endpoint)[0] for helper in HELPERS])
            lib.pmm_detector_helpers(detector, node, helpers, len(helpers))
        elif name == "forgive":
            lib.pmm_detector_forgive(detector, more[0] / 10, now)
        elif name == "introduce":
            lib.pmm_detector_introduce(detector)
        elif name == "asked":
            lib.pmm_detector_asked(detector, node, more[0], endpoint(make_endpoint(more[1])), now)
        elif name == "unwatch":
            lib.pmm_detector_unwatch(detector, node)
        else:
            getattr(lib, f"pmm_detector_{name}")(detector, node, *more, now)
        return iter(())

    def answers(self, now: float) -> Iterator[Answer]:
        out = ffi.new("struct pmm_output *")
        while lib.pmm_detector_poll(self._detector, now, out):
            node = bytes(ffi.buffer(out.node))
            if out.kind == lib.PMM_SILENT:
                yield "silent", node, DisconnectReason.PATH if out.number else DisconnectReason.FAILED
                continue
            to = Endpoint.unpack(bytes(ffi.buffer(out.to.packed, out.to.size)))
            message: object
            if out.kind == lib.PMM_HEARTBEAT:
                message = Heartbeat(out.number, out.echo, out.held, 0, out.round_ms)
            elif out.kind == lib.PMM_PROBE:
                message = Probe(out.number)
            else:
                message = (IndirectProbe if out.kind == lib.PMM_INDIRECT_PROBE else IndirectReply)(out.number, NodeId(node))
            yield from said(to, message, identify=bool(out.identify))
        assert lib.pmm_detector_next(self._detector, now) > now

    def watched(self, now: float) -> dict[bytes, Answer]:
        out = ffi.new("struct pmm_watched[]", 40)
        count = lib.pmm_detector_watched(self._detector, now, out, 40)
        return {
            bytes(ffi.buffer(each.node)): (
                bool(each.unsure),
                bool(each.doubtful),
                round(each.timeout, 9),
                round(each.silence, 9),
            )
            for each in out[0:count]
        }


def endpoint(of: Endpoint) -> Any:
    packed = of.packed
    return ffi.new("struct pmm_endpoint *", {"size": len(packed), "packed": packed.ljust(18, b"\0")})


Moment = tuple[float, list[tuple[Any, ...]]]


def acted_on(detector: InPython | InC, answers: list[Answer], now: float) -> list[Answer]:
    """Drop silent neighbours at once, as a node does. Only the thread in C can meet an event before that, and starts over."""
    for answer in answers:
        if answer[0] == "silent":
            list(detector.do("unwatch", answer[1][-1], now))
    return answers


def run(detector: InPython | InC, script: Sequence[Moment]) -> Iterator[tuple[float, Counter[Answer], dict[bytes, Answer]]]:
    """At each moment, what was said."""
    now = START
    for pause, events in script:
        now = round(now + pause, 6)
        answers = acted_on(detector, list(detector.answers(now)), now)
        for name, number, *more in events:
            answers += acted_on(detector, [*detector.do(name, number, now, *more), *detector.answers(now)], now)
        yield now, Counter(answers), detector.watched(now)


_numbers = st.integers(1, 5)
_probes = st.integers(1, 6)
_rounds = st.sampled_from([0, 200, 300, 700, 700])
_event = st.one_of(
    st.tuples(st.sampled_from(["watch", "heard", "heard", "suspect", "unwatch"]), _numbers),
    st.tuples(
        st.just("heartbeat"), _numbers, st.integers(1, 9), st.integers(0, 9), st.sampled_from([0, 3, 70, 65535]), _rounds
    ),
    st.tuples(st.just("heard_indirectly"), _numbers, _probes),
    st.tuples(st.just("asked"), _numbers, _probes, st.integers(6, 9)),
    st.tuples(st.just("introduce"), st.just(1)),
    st.tuples(st.just("forgive"), st.just(1), st.integers(1, 20)),
)
_moment = st.tuples(st.sampled_from([0.0, 0.001, 0.01, 0.02, 0.03, 0.05, 0.1, 0.15]), st.lists(_event, max_size=3))
_BEGIN: Moment = (0.0, [("watch", number) for number in range(1, 6)])
_QUIET: list[Moment] = [(0.01, [])] * 60


@settings(max_examples=300)
@given(st.lists(_moment, max_size=60))
@example(_QUIET)
@example([(0.05, [("suspect", 3)]), (0.15, [("forgive", 1, 1), ("suspect", 3)])])
@example([(0.05, [("heartbeat", 1 + at % 5, 1, 0, 0, 300)]) for at in range(40)])
@example([(0.01, [("heartbeat", number, 1 + at % 9, 0, 0, 0) for number in (1, 2, 3)]) for at in range(80)])
@example([(0.05, [("heard_indirectly", 1, probe) for probe in range(1, 200)]) for _ in range(60)])
@example([(0.3, []), (0.02, [("asked", 1, 7, 8)]), (0.01, [("heard", 1)])])
def test_python_and_c_detectors_agree(script: list[Moment]) -> None:
    whole = [_BEGIN, *script, *_QUIET]
    for python, c in zip(run(InPython(CONFIG), whole), run(InC(CONFIG), whole), strict=True):
        assert python == c


@pytest.mark.parametrize("make", [InPython, InC])
def test_a_dead_neighbour_is_reported_silent_in_time(make: type[InPython | InC]) -> None:
    living: list[Moment] = [(0.01, [("heard", number) for number in range(2, 6)])] * 100
    told = [
        (now, answer) for now, answers, _ in run(make(CONFIG), [_BEGIN, *living]) for answer in answers if answer[0] == "silent"
    ]
    assert [answer for _, answer in told] == [("silent", node_id(1), DisconnectReason.FAILED)]
    unmeasured = (CONFIG.timeout_min_seconds * CONFIG.timeout_max_seconds) ** 0.5
    assert told[0][0] == pytest.approx(START + INTERVAL + 2 * unmeasured, abs=0.021)


def test_jitter_keeps_to_its_bounds_and_to_the_mean() -> None:
    config = MembershipConfig()
    detector = InC(config)
    list(detector.do("watch", 1, START))
    beats = []
    for step in range(60_000):
        now = START + step / 1000
        beats += [now for answer in detector.answers(now) if answer[0] == "heartbeat"]
        list(detector.do("heard", 1, now))
    pauses = [after - before for before, after in pairwise(beats)]
    assert 0.9 * INTERVAL - 0.002 <= min(pauses) < 0.95 * INTERVAL
    assert 1.05 * INTERVAL < max(pauses) <= 1.1 * INTERVAL + 0.002
    assert sum(pauses) / len(pauses) == pytest.approx(INTERVAL, rel=0.02)


def beats_of(detector: InPython | InC, links: int, round_ms: int) -> list[tuple[float, Answer]]:
    """The heartbeats of seven settled seconds, to neighbours whose own state that round."""
    numbers = range(1, links + 1)
    tenth: list[Moment] = [(0.0, [("heartbeat", number, 1, 0, 0, round_ms) for number in numbers]), *[(0.005, [])] * 20]
    script = [(0.0, [("watch", number) for number in numbers]), *tenth * 80]
    return [(now, answer) for now, answers, _ in run(detector, script) for answer in answers if now > START + 1]


@pytest.mark.parametrize("make", [InPython, InC])
@pytest.mark.parametrize(
    ("config", "links", "theirs", "seconds", "stated"),
    [
        (MembershipConfig(), 1, 200, 0.2, 200),
        (MembershipConfig(), 2, 200, 0.2, 200),
        (MembershipConfig(), 4, 700, 0.4, 400),
        (replace(MembershipConfig(), down_after_seconds=5), 7, 700, 0.7, 700),
        (MembershipConfig(active_view_size=12), 12, 700, 0.7, 700),
        pytest.param(MembershipConfig(), 7, 0, 0.2, 0, id="neighbours that state no round"),
        (MembershipConfig(heartbeat_interval_seconds=0.2), 7, 700, 0.2, 0),
        (MembershipConfig(heartbeat_interval_seconds=0.05), 7, 700, 0.05, 0),
        (MembershipConfig.wan(), 7, 700, 0.5, 0),
    ],
)
def test_a_link_is_slowed_only_if_both_ends_take_turns(
    *, make: type[InPython | InC], config: MembershipConfig, links: int, theirs: int, seconds: float, stated: int
) -> None:
    beats = beats_of(make(config), links, theirs)
    assert {answer[-1] for _, answer in beats} == {stated}
    times = [now for now, answer in beats if answer[1] == make_endpoint(1)]
    assert len(times) >= 9
    for before, after in pairwise(times):
        assert after - before == pytest.approx(seconds, abs=config.heartbeat_interval_seconds / 10 + 0.006)


@pytest.mark.parametrize("make", [InPython, InC])
def test_the_turns_are_spread_evenly_and_have_jitter(make: type[InPython | InC]) -> None:
    pauses = [after - before for (before, _), (after, _) in pairwise(beats_of(make(MembershipConfig()), 7, 700))]
    assert 0.074 < min(pauses) < 0.094
    assert 0.106 < max(pauses) < 0.126


def first_probes(detector: InPython | InC, script: list[Moment]) -> dict[Endpoint, float]:
    found: dict[Endpoint, float] = {}
    for now, answers, _ in run(detector, [*script, *_QUIET, *_QUIET]):
        for kind, to, *_ in answers:
            if kind == "probe":
                found.setdefault(to, now - START)
    return found


@pytest.mark.parametrize("make", [InPython, InC])
def test_other_traffic_does_not_put_off_a_turn(make: type[InPython | InC]) -> None:
    script: list[Moment] = [(0.0, [("watch", 1), ("heartbeat", 1, 1, 1, 0, 700)]), (0.6, [("heard", 1)])]
    assert first_probes(make(CONFIG), script) == {make_endpoint(1): pytest.approx(0.74, abs=0.011)}


@pytest.mark.parametrize("make", [InPython, InC])
def test_one_silent_neighbour_has_the_others_probed_before_their_turn(make: type[InPython | InC]) -> None:
    script: list[Moment] = [(0.0, [("watch", 1), ("watch", 2), ("heartbeat", 1, 1, 1, 0, 300), ("heartbeat", 2, 1, 1, 0, 700)])]
    assert first_probes(make(CONFIG), script)[make_endpoint(2)] == pytest.approx(0.36, abs=0.021)


@pytest.mark.parametrize("make", [InPython, InC])
def test_the_last_survivor_knows_it_sooner_than_a_round_ends(make: type[InPython | InC]) -> None:
    beats: Moment = (0.0, [("heartbeat", number, 1, 1, 0, 300 if number == 1 else 700) for number in range(1, 6)])
    *_, (_, _, watched) = run(make(CONFIG), [_BEGIN, beats, *_QUIET])
    assert not watched
