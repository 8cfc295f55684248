"""The store benchmark.

What is shown is what was recorded, bad results are shown, and what is held once behaves as what is not.
"""

import json
from copy import deepcopy
from typing import Any

import pytest

from benchmarks.store import report, spread
from benchmarks.store.workload import entries, key, value
from tests.simulation.worlds.stores import StoreCore

KEPT = report.HERE / "results" / "store.json"


def kept() -> Any:
    return json.loads(KEPT.read_text())


def test_the_pages_show_the_figures_of_the_saved_run() -> None:
    made = report.markdown(kept())
    assert (report.HERE / "results" / "store.md").read_text().endswith(made)


def large(data: Any) -> Any:
    (found,) = [run for run in data["spread"] if run["nodes"] == 1000]
    return found


def test_the_slowest_and_largest_change_is_shown() -> None:
    data = deepcopy(kept())
    large(data)["changes"][3] |= {"link_bytes": [166, 168.0, 842], "seconds_last": 0.9}
    (row,) = [row for row in report.changes(data).splitlines() if row.startswith("| 1,000 ")]
    assert " - 800) |" in row
    assert row.endswith(" - 900) | 0 |")


def test_missing_measurements_are_reported() -> None:
    data = deepcopy(kept())
    del data["engines"]["etcd"]
    data["engines"]["etcd_missing"] = "there is none"
    assert "etcd was left out: there is none." in report.markdown(data)


def test_a_node_that_missed_a_change_is_reported() -> None:
    data = deepcopy(kept())
    large(data)["changes"][0] |= {"seconds_last": None, "missing": 2}
    (row,) = [row for row in report.changes(data).splitlines() if row.startswith("| 1,000 ")]
    assert row.endswith("- never | 2 |")


# -- the cluster whose replicas share what they hold -------------------------------------------------------------------

NODES, BACKENDS = 12, 3


def built() -> tuple[spread.Simulation, spread.CountingWire, list[StoreCore]]:
    world, wire, cores, _ = spread.built(NODES, BACKENDS, seed=1, loss=0.0)
    return world, wire, cores


def contents(core: StoreCore) -> list[tuple[str, object, bytes]]:
    return [tuple(entry) for entry in core.replica.owners.entries("")]


def test_preloaded_replicas_are_complete_and_identical() -> None:
    world, wire, cores = built()
    everything = sorted(
        (name, core.replica.me.node, said) for number, core in enumerate(cores) for name, said in entries(number, BACKENDS)
    )
    assert all(contents(core) == everything for core in cores)
    world.run(seconds=10.0)
    assert all(core.replica.counters["comparisons"] for core in cores)
    assert not any(core.replica.counters["comparisons_differing"] for core in cores)
    assert wire.datagrams[spread.REPAIR] == 0


def test_a_change_goes_to_all_and_what_is_shared_stays_as_it_was() -> None:
    world, _, cores = built()
    before = contents(cores[1])
    name, said = key(0, 1), value(0, 77)
    cores[0].replica.change_own({name: said})
    assert cores[0].replica.owners.get(cores[0].replica.me.node, name) == said
    assert all(contents(core) == before for core in cores[1:])
    cores[0].replica.change_own({name: None})
    world.run(seconds=20.0)
    assert all(core.replica.owners.get(cores[0].replica.me.node, name) is None for core in cores)
    assert all(core.replica.owners.count == NODES * BACKENDS - 1 for core in cores)
    assert len({core.replica.owners.hashes.root for core in cores}) == 1


def test_shared_state_does_not_alter_the_cost_of_a_change(monkeypatch: pytest.MonkeyPatch) -> None:
    shared = spread.measure(NODES, backends=BACKENDS, changes=3)

    def say(cores: list[StoreCore], backends: int, now: float) -> None:
        """Nothing is loaded: all say it, and hear it."""
        del now
        for number, (host, core) in enumerate(zip(worlds[-1].hosts, cores, strict=True)):
            said = dict(entries(number, backends))
            worlds[-1].ask(host, lambda _, at, core=core, said=said: core.write(said, at))
        worlds[-1].run(seconds=15.0)

    worlds: list[spread.Simulation] = []
    start = spread.start_warm

    def start_and_keep(world: spread.Simulation, **_: object) -> None:
        worlds.append(world)
        start(world)

    monkeypatch.setattr(spread, "preload", say)
    monkeypatch.setattr(spread, "start_warm", start_and_keep)
    alone = spread.measure(NODES, backends=BACKENDS, changes=3)
    assert alone["entries"] == shared["entries"] == NODES * BACKENDS
    for first, other in zip(alone["changes"], shared["changes"], strict=True):
        assert first["missing"] == other["missing"] == 0
        assert abs(first["link_bytes"][1] - other["link_bytes"][1]) <= 2
        assert abs(first["seconds_last"] - other["seconds_last"]) <= spread.LINK_SECONDS
        assert first["datagrams"]["change"] == other["datagrams"]["change"] == NODES - 1


def test_one_change_takes_less_than_150_bytes_of_a_link_in_one_datagram_for_each_other_node() -> None:
    (change,) = spread.measure(NODES, backends=BACKENDS, changes=1)["changes"]
    assert change["datagrams"]["change"] == NODES - 1
    assert change["bytes"]["change"] == pytest.approx(change["link_bytes"][1] * (NODES - 1), rel=0.001)
    assert change["link_bytes"][2] - spread.FRAME_BYTES <= 150
