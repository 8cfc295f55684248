"""The traffic history's limits on samples, services and memory."""

from __future__ import annotations

import tracemalloc

import pytest

from pyminuteman.ipvs import Rates, ServiceKey
from pyminuteman.ipvs.traffic_history import SAMPLES, TrafficHistory

WEB, DNS = ServiceKey.tcp("11.0.0.1", 80), ServiceKey.tcp("11.0.0.2", 53)


def test_the_last_samples_are_kept() -> None:
    history = TrafficHistory(samples=2)
    assert history.samples == ()
    for at in (1.0, 2.0, 3.0):
        history.add({WEB: Rates(connections=int(at), in_bytes=10, out_bytes=5)}, at)
    assert [(sample.at, *sample.connections, *sample.bytes) for sample in history.samples] == [(2, 2, 15), (3, 3, 15)]
    assert history.samples[0].services is history.samples[1].services


def test_services_beyond_the_limit_are_counted() -> None:
    history = TrafficHistory(services_max=1)
    history.add({WEB: Rates(connections=1), DNS: Rates(connections=2)}, 1.0)
    (sample,) = history.samples
    assert (sample.services, list(sample.connections), sample.left_out) == ((WEB,), [1], 1)


@pytest.mark.heavy
def test_a_thousand_services_take_less_than_a_megabyte() -> None:
    keys = [ServiceKey.tcp(f"11.0.{at // 250}.{at % 250}", 80) for at in range(1000)]
    history = TrafficHistory()
    tracemalloc.start()
    for at in range(2 * SAMPLES):
        history.add(dict.fromkeys(keys, Rates(connections=at, in_bytes=10**9)), float(at))
    size, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert len(history.samples) == SAMPLES
    assert size < 1_000_000
