"""Which backends are passed over for what this host's clients meet, and when they return."""

from dataclasses import replace
from math import inf

import pytest

from pyminuteman.controller.backends.evidence import samples
from pyminuteman.controller.backends.evidence.comparison import PAUSE_MAX_SECONDS, TRIAL_SECONDS
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.host.second_chance.packets import Segment
from pyminuteman.ipvs import ForwardingMethod, Persistence
from pyminuteman.vips.model import VIP, VIPKey
from pyminuteman.vips.resolution import Adjustments
from tests.support.controller.probing_host import PASSED, REFUSED, SILENT, WEB, backend, key, web
from tests.support.controller.sampled_clients import ABSENT, DATA, FIN, RESET, SYN, SYN_ACK, Clients, place, warm

LOGS = VIPKey.udp("11.0.0.1", 514)


@pytest.mark.parametrize("ending", [FIN, RESET])
def test_a_backend_that_closes_at_once_is_passed_over_after_three_connections(ending) -> None:
    host = warm()
    host.rounds(2, ending, to=[1])
    assert host.out() == {}
    host.connect(1, ending)
    assert (host.out(), host.weights()[1]) == ({1: "lagging"}, 0)
    assert host.states.ejections_total == 0


def test_each_trial_is_one_connection_and_the_pauses_grow_until_one_is_answered() -> None:
    host, pauses = warm(), []
    host.rounds(3, FIN, to=[1])
    for _ in range(7):
        began = host.now
        while not host.thresholds():
            host.wait(0.25)
        pauses.append(int(host.now - began))
        assert (host.out(), host.weights()[1], host.thresholds()) == ({1: "lagging"}, 1, {1: 1})
        host.connect(1, FIN)
        assert (host.weights()[1], host.thresholds()) == (0, {})
    assert pauses == sorted(pauses)
    assert (pauses[0], pauses[-1]) == (2, PAUSE_MAX_SECONDS)
    host.wait(PAUSE_MAX_SECONDS + 1)
    host.connect(1, DATA)
    assert (host.out(), host.thresholds()) == ({}, {})


def test_a_trial_without_a_sample_ends_and_leaves_no_timer() -> None:
    host = warm()
    host.rounds(3, FIN, to=[1])
    host.wait(3 + TRIAL_SECONDS)
    assert host.out() == {}
    host.wait(100)
    assert host.outliers.due == inf
    host.connect(1)
    host.wait(0.9)
    assert host.out() == {}, "its streak was long ago, and this connection may yet be answered"


def test_a_frozen_backend_stays_out_until_it_answers_a_waiting_connection() -> None:
    host = warm()
    waiting = [host.connect(1) for _ in range(3)]
    host.rounds(10, DATA, to=[2, 3, 4], pause=1.5)
    assert (host.out(), host.thresholds()) == ({1: "lagging"}, {})
    host.sees(Segment(DATA, place(1), waiting[-1]))
    assert host.thresholds() == {1: 1}
    host.connect(1, DATA)
    assert host.out() == {}


def test_a_frozen_backend_is_found_under_heavy_traffic_beside_slow_siblings() -> None:
    host = Clients(web())
    for _ in range(32):
        clients = {number: host.connect(number) for number in (2, 3, 4)}
        host.wait(0.8)
        host.sees(*(Segment(DATA, place(number), client) for number, client in clients.items()))
    host.rounds(75, to=[1])
    assert host.out() == {}, "the limit is five times what the others take"
    host.rounds(25, to=[1])
    assert host.out() == {1: "lagging"}


@pytest.mark.parametrize(("ending", "answer"), [(RESET, ()), (FIN, ()), (FIN, (FIN,))])
@pytest.mark.parametrize(("patience", "out"), [(0.1, {}), (2.0, {1: "lagging"})])
def test_a_client_that_gives_up_counts_only_if_it_has_waited(ending, answer, patience, out) -> None:
    host = warm()
    clients = [host.connect(1) for _ in range(5)]
    host.wait(patience)
    for client in clients:
        host.sees(Segment(ending, client, ("11.0.0.1", 80)), *(Segment(kind, place(1), client) for kind in answer))
    host.wait(1.5)
    is_ignored = (ending, answer) == (FIN, ())  # a server that runs would close its side, or answer
    assert host.out() == ({1: "lagging"} if is_ignored else out)


def test_a_client_that_closes_its_side_may_still_get_a_good_answer() -> None:
    host = warm()
    host.rounds(2, FIN, to=[1])
    client = host.connect(1)
    host.sees(Segment(FIN, client, place(1)), Segment(DATA, place(1), client))
    host.rounds(2, FIN, to=[1])
    assert host.out() == {}


@pytest.mark.parametrize("then", [(), (FIN,)], ids=["mute", "closed"])
def test_what_all_backends_do_is_no_fault(then) -> None:
    host = warm()
    for _ in range(60):
        host.rounds(1, *then, pause=0.1)
        assert host.out() == {} or then, "a stall of all"
    assert host.out() == {}


def test_a_pool_that_is_opened_on_all_backends_is_no_fault() -> None:
    host = warm(web(2))
    for _ in range(3):
        host.connect(1)
        host.connect(2)
        host.connect(2, DATA)
        host.wait(0.01)
    host.rounds(10, DATA, to=[2], pause=0.5)
    assert host.out() == {}


@pytest.mark.parametrize(("then", "out"), [((DATA,), {1: "lagging"}), ((), {})], ids=["answered", "stalled"])
def test_siblings_count_by_their_latest_connection_if_they_have_had_none_since(then, out) -> None:
    host = warm()
    host.connect(1)
    host.wait(0.01)
    host.rounds(1, *then, to=[2, 3, 4], pause=0.01)
    host.wait(1.5)
    host.rounds(9, to=[1], pause=0.01)
    host.wait(0.5)
    assert host.out() == {}
    host.wait(1)
    assert host.out() == out


def test_a_streak_that_new_connections_have_left_far_behind_does_not_count() -> None:
    host = warm()
    host.rounds(3, FIN, to=[1])
    host.wait(70)
    host.connect(1)
    host.rounds(6, FIN, to=[2])
    assert host.out() == {2: "lagging"}


def test_a_backend_on_this_host_is_judged_without_its_syns() -> None:
    host = warm()
    for port in (1, 2, 3):
        host.sees(*(Segment(kind, place(1), ("10.9.9.8", port)) for kind in (SYN_ACK, FIN)))
    assert host.out() == {1: "lagging"}


def test_two_backends_that_lag_are_both_found_in_a_large_vip() -> None:
    host = warm(web(14))
    host.rounds(3, to=[1, 2])
    host.rounds(3, DATA, to=range(3, 15), pause=0.5)
    assert host.out() == {1: "lagging", 2: "lagging"}


def test_siblings_that_have_failed_since_are_no_better() -> None:
    host = warm()
    for number in (1, 1, 1):
        host.connect(number)
    host.wait(0.01)
    host.rounds(1, FIN, to=[2, 3])
    host.wait(2)
    assert host.out() == {}


@pytest.mark.parametrize(("then", "out"), [((), {}), ((FIN,), {1: "lagging"})], ids=["a stream", "closed"])
def test_only_a_backend_that_closes_is_passed_over_for_untried_siblings(then, out) -> None:
    host = Clients(web())
    host.rounds(30, *then, to=[1])
    host.wait(1.5)
    assert host.out() == out


@pytest.mark.parametrize("size", [1, 2, 3, 4, 7])
def test_at_most_half_are_passed_over(size: int) -> None:
    host = warm(web(size))
    for number in range(1, size + 1):
        host.rounds(32, FIN, to=[number], pause=0.01)
        assert len(host.out()) <= size // 2
    assert size == 1 or host.outliers.due < inf


def test_other_doubts_count_towards_the_half() -> None:
    host = warm()
    host.rounds(3, FIN, to=[1])
    host.answers |= {"10.0.0.2": SILENT, "10.0.0.3": SILENT}
    host.hears(Gossip.SUSPECTED, 2, 3)
    host.wait(1)
    assert host.out() == {2: "suspect", 3: "suspect"}


def test_the_only_backend_that_works_keeps_its_clients_from_the_backup() -> None:
    host = warm(VIP(WEB, (backend(1), backend(2), replace(backend(3), backup=True))))
    host.fails(REFUSED, 2)
    host.wait(1)
    host.rounds(32, FIN, to=[1])
    assert (host.out(), host.outliers.lagging) == ({2: "ejected", 3: "backup"}, {})


@pytest.mark.parametrize(
    "settings",
    [
        {"second_chance": False},
        {"scheduler": "sh"},
        {"scheduler": "mh"},
        {"persistence": Persistence(60)},
        {"forward": ForwardingMethod.ROUTE},
    ],
    ids=str,
)
def test_some_vips_are_never_judged(settings) -> None:
    host = warm(web(**settings), web(at=LOGS, **settings))
    host.rounds(32, FIN, to=[1])
    host.refuses(1)
    assert host.out() == host.out(LOGS) == {}


def test_a_drained_backend_begins_anew() -> None:
    host = warm()
    host.rounds(3, FIN, to=[1])
    host.connect(1)
    host.knows(operator=Adjustments(drained=frozenset({(None, key(1))})))
    host.wait(0.5)
    host.knows(operator=Adjustments())
    assert (host.out(), place(1) in host.outliers.samples.histories) == ({}, False)


def test_a_backend_may_be_removed_while_it_lags() -> None:
    host = warm()
    host.rounds(3, FIN, to=[4])
    host.claim(web(3))
    host.wait(1)
    assert (host.out(), host.outliers.lagging) == ({}, {})


def test_connections_that_were_not_followed_are_no_evidence() -> None:
    host = warm()
    host.rounds(5, to=[1])
    host.knock(2)
    host.outliers.samples.lose_track(host.now)
    host.wait(5)
    assert (host.out(), host.probed) == ({}, [])


def test_stray_and_repeated_packets_change_nothing() -> None:
    host = warm()
    client = host.connect(1)
    host.sees(
        *[Segment(SYN_ACK, place(1), client)] * 5, Segment(FIN, place(2), client), Segment(FIN, place(1), ("10.9.9.8", 1))
    )
    for _ in range(5):  # its port is used again
        host.sees(Segment(SYN, client, place(1)), Segment(SYN_ACK, place(1), client))
    host.wait(5)
    assert host.out() == {}


def test_memory_is_bounded(monkeypatch) -> None:
    monkeypatch.setattr(samples, "BACKENDS_MAX", 3)
    host = Clients(web())
    host.rounds(100)
    assert list(host.outliers.samples.histories) == [place(2), place(3), place(4)]
    host.wait(700)
    host.rounds(100, to=[1])
    assert [len(history.samples) for history in host.outliers.samples.histories.values()] == [samples.KEPT]
    assert len(host.outliers.samples._waiting) == samples.KEPT


# A silent port


def test_a_scan_of_a_backend_on_this_host_leaves_no_trace_although_its_answers_are_to_the_masqueraded_address() -> None:
    seen, client, masqueraded, vip = samples.Samples(), ("11.0.0.1", 40000), ("10.0.0.1", 40000), ("11.0.0.1", 80)
    for packet in (SYN, client, place(1)), (SYN_ACK, place(1), masqueraded), (FIN, client, vip), (FIN, place(1), masqueraded):
        seen.note(Segment(*packet), 1.0)
    assert list(seen.histories[place(1)].samples) == []
    assert seen.take_overdue(1.5) == set()


def test_a_silent_port_is_out_long_before_the_client_repeats_its_syn() -> None:
    host = warm(web(), web(at=VIPKey.udp("11.0.0.0", 1)))
    host.answers[key(1)] = SILENT
    host.knock(1)
    host.wait(0.3)
    assert host.out() == {1: "ejected"}
    probed = len(host.times(key(1)))
    host.knock(1)
    host.wait(0.07)
    assert len(host.times(key(1))) <= probed + 1


def test_one_lost_syn_takes_nothing_out() -> None:
    host = warm()
    host.knock(1)
    host.wait(2)
    assert (host.out(), len(host.times(key(1))), host.outliers.due) == ({}, 1, inf)


@pytest.mark.parametrize("pause", [0.01, 0.1], ids=["before it is overdue", "after that"])
def test_there_is_no_hurry_while_any_backend_of_the_vip_loses_syns(pause: float) -> None:
    host = warm()
    host.knock(2)
    host.wait(pause)
    host.connect(2, DATA)
    host.answers[key(1)] = SILENT
    host.knock(1)
    host.wait(15)
    assert host.times(key(1)) == []
    host.knock(1)
    host.wait(0.3)
    assert host.out() == {1: "ejected"}


@pytest.mark.parametrize(("seconds", "out"), [(0.01, {1: "ejected"}), (0.3, {})], ids=["as usual", "a backlog"])
def test_there_is_no_hurry_if_a_queue_has_built_up(seconds: float, out) -> None:
    host = warm()
    host.rounds(3, to=[1], pause=0.001)
    host.wait(seconds)
    host.answers[key(1)] = SILENT
    host.knock(1)
    host.wait(0.3)
    assert host.out() == out


@pytest.mark.parametrize(("full", "out"), [([2], {1: "ejected"}), ([2, 3], {})])
def test_a_short_silence_moves_nobody_to_siblings_whose_queues_are_full(full, out) -> None:
    host = warm()
    host.rounds(3, to=full, pause=0.1)
    host.fails(SILENT, 1)
    host.run(2)
    assert host.out() == out
    host.run(1.5)
    assert host.out() == {1: "ejected"}


def test_a_silence_that_only_the_hurry_has_noticed_leaves_no_mark() -> None:
    host = warm()
    host.answers[key(1)] = SILENT
    host.knock(1)
    host.wait(0.3)
    assert host.out() == {1: "ejected"}
    del host.answers[key(1)]
    host.wait(0.3)
    assert (host.out(), host.states.probes.backends[key(1)].hiccups) == ({}, 0)


def test_a_distant_backend_gets_its_round_trips() -> None:
    host = warm()
    for _ in range(3):
        client = host.knock(1)
        host.wait(0.2)
        host.sees(Segment(SYN_ACK, place(1), client))
    assert len(host.times(key(1))) == 1, "only the first was later than usual"
    assert host.states.probes.backends[key(1)].result is PASSED
    assert not host.outliers.samples.is_lossy(place(1), host.now)


def test_a_syn_is_not_overdue_at_a_backend_that_is_new_or_not_watched() -> None:
    for host in Clients(web()), warm(web(second_chance=False)):
        host.knock(1)
        host.wait(2)
        assert host.probed == []


# UDP


def test_a_refused_datagram_removes_its_backend_for_a_growing_time() -> None:
    host = Clients(web(2, at=LOGS))
    host.refuses(1)
    assert (host.out(LOGS), host.weights(LOGS)) == ({1: "unreachable"}, {2: 1})
    host.wait(3)
    assert (host.weights(LOGS), host.thresholds(LOGS)) == ({1: 1, 2: 1}, {1: 1})
    host.wait(7)
    assert host.out(LOGS) == {}
    host.refuses(1)
    host.wait(9)
    assert host.weights(LOGS) == {2: 1}
    host.wait(200)
    assert (host.out(LOGS), host.outliers.due) == ({}, inf)
    host.refuses(1)
    host.wait(3)
    assert host.thresholds(LOGS) == {1: 1}, "that is a new outage"


def test_a_flow_moves_on_until_it_finds_the_last_server() -> None:
    host = Clients(web(at=LOGS))
    host.refuses(1, 2, 3)
    assert host.weights(LOGS) == {1: 1, 4: 1}
    host.refuses(4)
    assert host.out(LOGS) == {}, "none is better"


def test_with_a_backup_the_same_one_of_two_closed_ports_is_passed_over() -> None:
    *ordinary, spare = web(at=LOGS).backends
    host = Clients(web(at=LOGS).with_backends([*ordinary, replace(spare, backup=True)]))
    for order in (1, 2), (2, 1):
        host.refuses(*order)
        assert host.weights(LOGS) == {2: 1, 3: 1}


def test_machines_that_are_off_come_on_top_of_the_half_that_errors_can_move() -> None:
    host = Clients(web(8, at=LOGS))
    host.refuses(1, 2, 3, 4, kind=ABSENT)
    host.refuses(5, 6, 7)
    assert host.weights(LOGS) == {5: 1, 8: 1}


def test_machines_that_were_off_together_share_the_flows_until_one_stays_off() -> None:
    host = Clients(web(at=LOGS))
    host.refuses(1, 2, 3, 4, kind=ABSENT)
    host.wait(20)
    host.refuses(1, kind=ABSENT)
    host.wait(4)
    host.refuses(2, 3, 4, kind=ABSENT)
    host.wait(22)
    assert host.weights(LOGS) == {1: 1, 2: 1}
    host.refuses(2, 3, 4, kind=ABSENT)
    assert host.weights(LOGS) == {1: 1}


def test_a_refusal_of_other_traffic_is_not_remembered() -> None:
    host = Clients(web())
    host.refuses(1, 9)
    assert (host.out(), host.outliers.due) == ({}, inf)
