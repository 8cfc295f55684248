"""A source that keeps its results gives the same states as one that builds everything, and builds only what has changed."""

import copy
import gc
from contextlib import contextmanager

import pytest

from pyminuteman.sources.document import parse_vip_with
from pyminuteman.sources.instances import Instance
from pyminuteman.sources.nomad.answers import Allocation, Registration, Report, Service
from pyminuteman.sources.nomad.services import Services
from pyminuteman.sources.results import Results
from pyminuteman.sources.tagged_services import assemble
from pyminuteman.vips.model import Backend
from tests.support.sources.random_registries import consul_history, nomad_history


def built(instances, last, results=None):
    if results:
        results.next_round()
    catalog = {name: {f"minuteman.{tag}" for one in own for tag in one.tags} for name, own in instances.items()}
    return assemble({"d": {"listen": "tcp://198.18.0.2:80"}}, catalog, instances, with_agents=True, last=last, results=results)


@pytest.mark.parametrize("seed", range(5))
def test_kept_results_of_consul_equal_fresh_ones(seed):
    results, last = Results(), None
    for services in consul_history(seed):
        instances = {name: service.instances for name, service in services.items()}
        fresh, last = built(instances, last), built(instances, last, results)
        assert last == fresh


@pytest.mark.parametrize("seed", range(5))
def test_kept_results_of_nomad_equal_fresh_ones(seed):
    kept, fresh = Services(), Services()
    for now, _ in zip(nomad_history(seed, kept), nomad_history(seed, fresh), strict=True):
        fresh._results = Results()
        assert kept.state(now) == fresh.state(now)


@contextmanager
def without_cycles():
    """The daemon collects old cycles only once a day, so whatever a change leaves in one piles up."""
    gc.collect()
    gc.disable()
    try:
        yield
        assert gc.collect() == 0
    finally:
        gc.enable()


def test_changes_in_consul_leave_no_cycles():
    results, last = Results(), None
    with without_cycles():
        for services in consul_history(0):
            last = built({name: service.instances for name, service in services.items()}, last, results)


def test_changes_in_nomad_leave_no_cycles():
    services = Services()
    with without_cycles():
        for now in nomad_history(0, services):
            services.state(now)


def test_a_vip_in_use_does_not_stand_in_for_one_whose_backends_only_print_alike():
    backends = Backend("10.0.0.1", 80), Backend("10.0.0.1", 80, needs_docker_proxy=True)
    vips = [parse_vip_with({"listen": "tcp://198.18.0.1:80"}, [("one", backend)], []) for backend in backends]
    assert tuple(vip.backends[0] for vip in vips) == backends


def test_a_change_in_consul_builds_only_the_new_backend():
    def service(number, *hosts):
        tags = frozenset({f"vip=tcp://198.18.1.{number}:80"})
        return [Instance(f"{number} {host}", f"10.0.{number}.{host}", 80, 1, "", tags) for host in hosts]

    results = Results()
    first = built({"a": service(1, 1, 2), "b": service(2, 1, 2)}, None, results)
    second = built({"a": service(1, 1, 2), "b": service(2, 2, 3)}, first, results)
    (_, a, b), (_, same_a, new_b) = first.vips, second.vips
    assert same_a is a
    assert [backend.address for backend in new_b.backends] == ["10.0.2.2", "10.0.2.3"]
    assert new_b.backends[0] is b.backends[1]


def test_a_change_in_nomad_builds_only_its_own_service():
    services = Services()

    def register(number, *hosts):
        tags = frozenset({f"vip=tcp://198.18.1.{number}:80"})
        rows = tuple(Registration(f"{number}-{host}", f"10.0.{number}.{host}", 80, tags) for host in hosts)
        running = {row.allocation: Allocation(Report("running", "node", version=1)) for row in rows}
        services.update({Service("default", str(number)): rows}, running, 0)
        return services.state(0).vips

    register(1, 1, 2)
    (one, two), (same_one, new_two) = register(2, 1), register(2, 1, 2)
    assert same_one is one
    assert (len(two.backends), len(new_two.backends)) == (1, 2)


def test_a_result_that_nobody_asks_for_is_forgotten():
    results = Results()
    first = results.of("key", copy.copy, [1])
    results.next_round()
    assert results.of("key", copy.copy, [1]) is first
    results.next_round()
    results.next_round()
    assert results.of("key", copy.copy, [1]) is not first
