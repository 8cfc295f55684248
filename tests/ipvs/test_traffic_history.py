"""The traffic history's limits on samples, services and memory."""

import tracemalloc

import pytest

from pyminuteman.ipvs import Counters, ServiceKey
from pyminuteman.ipvs.traffic_history import SAMPLES, TrafficHistory

WEB, DNS = ServiceKey.tcp("11.0.0.1", 80), ServiceKey.tcp("11.0.0.2", 53)


def test_the_last_samples_are_kept() -> None:
    history = TrafficHistory(samples=2)
    assert history.samples == ()
    for at, connections in enumerate((0, 1, 3, 6)):
        history.add({WEB: Counters(connections=connections, in_bytes=10 * at, out_bytes=5 * at)}, at)
    assert [(sample.at, *sample.connections, *sample.bytes) for sample in history.samples] == [(2, 2, 15), (3, 3, 15)]
    assert history.samples[0].services is history.samples[1].services


def test_a_small_rate_is_not_rounded_to_zero() -> None:
    history = TrafficHistory()
    history.add({WEB: Counters(connections=100)}, 0.0)
    history.add({WEB: Counters(connections=101)}, 10.0)
    assert list(history.samples[0].connections) == [pytest.approx(0.1)]


def test_zeroed_counters_new_services_and_a_clock_that_is_set_back_cause_no_peak() -> None:
    history = TrafficHistory()
    history.add({WEB: Counters(connections=500)}, 100.0)
    history.add({WEB: Counters(connections=20), DNS: Counters(connections=900)}, 110.0)
    history.add({WEB: Counters(connections=40)}, 50.0)
    history.add({WEB: Counters(connections=50)}, 60.0)
    assert [(sample.at, *sample.services, *sample.connections) for sample in history.samples] == [(110, WEB, 2), (60, WEB, 1)]


def test_services_beyond_the_limit_are_counted() -> None:
    history = TrafficHistory(services_max=1)
    for at in (0, 1):
        history.add({WEB: Counters(connections=at), DNS: Counters(connections=2 * at)}, at)
    (sample,) = history.samples
    assert (sample.services, list(sample.connections), sample.left_out) == ((WEB,), [1], 1)


def test_a_thousand_services_take_less_than_a_megabyte() -> None:
    keys = [ServiceKey.tcp(f"11.0.{at // 250}.{at % 250}", 80) for at in range(1000)]
    history = TrafficHistory()
    tracemalloc.start()
    for at in range(2 * SAMPLES):
        history.add(dict.fromkeys(keys, Counters(connections=at, in_bytes=at * 10**9)), float(at))
    size, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert len(history.samples) == SAMPLES
    assert size < 1_000_000
