"""A source that keeps its results gives the same states as one that builds everything, and builds only what has changed."""

import copy
import gc
from contextlib import contextmanager

import pytest

from pyminuteman.sources.docker.vips import ContainerVIPs
from pyminuteman.sources.document import parse_vip_with
from pyminuteman.sources.instances import Instance
from pyminuteman.sources.mesos.marathon_state import MarathonState
from pyminuteman.sources.mesos.state import MesosState
from pyminuteman.sources.mesos.vips import vips_of
from pyminuteman.sources.nomad.answers import Allocation, Registration, Report, Service
from pyminuteman.sources.nomad.services import Services
from pyminuteman.sources.results import Results
from pyminuteman.sources.tagged_services import assemble
from pyminuteman.vips.model import Backend
from tests.support.sources import marathon_apps
from tests.support.sources.docker_containers import HERE, container
from tests.support.sources.random_registries import consul_history, nomad_history
from tests.support.sources.random_tasks import docker_history, marathon_history, mesos_history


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


def docker_states(seed, *, keeps):
    vips = ContainerVIPs()
    for containers, host_network, lists_unhealthy in docker_history(seed):
        vips.lists_unhealthy = lists_unhealthy
        if not keeps:
            vips._results = Results()
        yield vips.state(containers, host_network), vips.starts


def mesos_states(seed, *, keeps):
    memory, (read, made) = None, (Results(), Results()) if keeps else (None, None)
    for now, document in enumerate(mesos_history(seed)):
        state = MesosState.of_state(document, before=memory, results=read)
        yield vips_of(state.tasks(2 * now), results=made)
        memory = state.remember()


def marathon_states(seed, *, keeps):
    memory, (read, made) = None, (Results(), Results()) if keeps else (None, None)
    for now, (document, addresses) in enumerate(marathon_history(seed)):
        state = MarathonState(document, framework="marathon", before=memory, results=read)
        tasks = state.tasks(addresses, now)
        yield vips_of(tasks, results=made)
        memory = state.memory(tasks)


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("states", [docker_states, mesos_states, marathon_states])
def test_kept_results_of_containers_and_tasks_equal_fresh_ones(states, seed):
    assert list(states(seed, keeps=True)) == list(states(seed, keeps=False))


@pytest.mark.parametrize("states", [docker_states, mesos_states, marathon_states])
def test_changes_of_containers_and_tasks_leave_no_cycles(states):
    with without_cycles():
        assert list(states(0, keeps=True))


def test_a_change_in_docker_builds_only_its_own_vip():
    vips = ContainerVIPs()
    one, two = (container(str(number), {"minuteman.vip": f"tcp://198.18.1.{number}:80"}) for number in (1, 2))
    vips.state([one], HERE)
    (first,), (same, _) = vips.state([one], HERE).vips, vips.state([one, two], HERE).vips
    assert same is first


def test_a_change_in_marathon_builds_only_the_new_task():
    read, made = Results(), Results()

    def build(*ports):
        tasks = [marathon_apps.task(id=str(port), ports=[port]) for port in ports]
        web = marathon_apps.app(*tasks, portDefinitions=[marathon_apps.definition("198.18.1.2:80")])
        other = marathon_apps.app(id="/other", portDefinitions=[marathon_apps.definition("198.18.1.1:80")])
        tasks = MarathonState({"apps": [other, web]}, framework="marathon", results=read).tasks({})
        return tasks, vips_of(tasks, results=made).vips

    (tasks, (other, web)), (new_tasks, (same_other, new_web)) = build(1, 2), build(2, 3)
    assert new_tasks[0] is tasks[1]
    assert same_other is other
    assert [backend.port for backend in new_web.backends] == [2, 3]
    assert new_web.backends[0] is web.backends[1]


@pytest.mark.parametrize(("depth", "is_kept"), [(1, True), (3000, False)])
def test_a_polled_task_is_read_once_unless_it_is_too_deep_to_be_recognised(depth, is_kept):
    results, nested = Results(), []
    for _ in range(depth):
        nested = [nested]

    def read(memory):
        task = {"id": "1", "framework_id": "F", "slave_id": "S", "state": "TASK_RUNNING", "data": nested}
        document = {"pid": "slave(1)@10.0.0.1:5051", "id": "S", "frameworks": [{"id": "F", "name": "first", "tasks": [task]}]}
        state = MesosState.of_state(document, before=memory, results=results)
        return state.tasks(), state.remember()

    (first,), memory = read(None)
    (second,), _ = read(memory)
    assert second == first
    assert (second is first) == is_kept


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
