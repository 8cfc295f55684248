"""Seeded histories of Docker, Mesos and Marathon, with mistakes, rivals, shared endpoints and changing health."""

from copy import deepcopy
from random import Random

from pyminuteman.sources.docker.vips import HostNetwork
from tests.support.sources import marathon_apps
from tests.support.sources.docker_containers import DRIVERS, EVERY, HERE, container

_LABELS = ["198.18.0.1:80", "198.18.0.2:80", "web:80"] * 3 + ["198.18.0.1:http"]
_STATES = ["TASK_RUNNING"] * 5 + ["TASK_STAGING", "TASK_KILLING", "TASK_KILLED"]
_SETTINGS = [{}, {}, {"minuteman.scheduler": "rr"}, {"minuteman.drain": "soon"}, {"minuteman.weight": "-1"}]


def _history(seed, make, steps=80):
    """Yield the generator and all items after each change of one. A step may also change nothing."""
    random, items = Random(seed), {}  # noqa: S311 - of a test
    for _ in range(steps):
        number, chance = random.randrange(6), random.random()
        if chance < 0.15:
            items.pop(number, None)
        elif chance < 0.8:
            items[number] = make(random, number)
        yield random, deepcopy(list(items.values()))


def _container(random, number):
    labels = {"minuteman.vip": f"tcp://{random.choice(_LABELS)}", **random.choice(_SETTINGS)}
    health = {"Status": random.choice(["healthy", "healthy", "unhealthy", "starting"])}
    state = {"Status": random.choice(["running", "running", "paused", "exited"]), "Health": health}
    published = {"80/tcp": [{"HostIp": EVERY, "HostPort": str(random.randrange(8000, 8005))}]}
    return container(f"c{number}", labels, published=random.choice([published, published, {}]), state=state)


def docker_history(seed):
    """Yield the containers, the host's network, and whether unhealthy containers are listed."""
    for random, containers in _history(seed, _container):
        yield containers, random.choice([HERE] * 5 + [HostNetwork(("10.0.0.6",), DRIVERS)]), random.random() < 0.8


def _mesos_task(random, number):
    port = {"number": random.randrange(8000, 8003), "protocol": "tcp", "labels": {"VIP_0": random.choice(_LABELS)}}
    status = {"state": "TASK_RUNNING", "timestamp": random.randrange(100), "healthy": random.choice([True, False, None])}
    return {
        "id": str(number),
        "name": random.choice("ab"),
        "framework_id": "FG"[number % 2],
        "slave_id": random.choice("ST"),
        "state": random.choice(_STATES),
        "health_check": {},
        "statuses": [status],
        "discovery": {"ports": {"ports": [port]}},
    }


def mesos_history(seed):
    """Yield a master's `/state`."""
    for random, tasks in _history(seed, _mesos_task):
        agents = [{"id": "S", "hostname": "10.0.0.1"}, {"id": "T", "hostname": random.choice(["10.0.0.2"] * 5 + ["10.0.0.3"])}]
        frameworks = [{"id": "F", "name": "first", "tasks": tasks}, {"id": "G", "name": "second"}]
        yield {"pid": "master@10.0.0.9:5050", "slaves": agents, "frameworks": frameworks}


def _marathon_task(random, number):
    return marathon_apps.task(
        id=str(number),
        host=random.choice(["10.0.0.1", "agent"]),
        ports=[random.randrange(8000, 8003)],
        state=random.choice(_STATES),
        startedAt=f"1970-01-01T00:00:{random.randrange(60):02}Z",
        healthCheckResults=random.choice([[], [{"alive": True}], [{"alive": False}]]),
    )


def marathon_history(seed):
    """Yield `/v2/apps`, and the addresses of host names."""
    label, checks = _LABELS[0], []
    for random, tasks in _history(seed, _marathon_task):
        if random.random() < 0.2:
            label, checks = random.choice(_LABELS), random.choice([[], [{"gracePeriodSeconds": 10}]])
        app = marathon_apps.app(tasks=tasks, portDefinitions=[marathon_apps.definition(label)], healthChecks=checks)
        yield {"apps": [app]}, random.choice([{"agent": "10.0.0.2"}] * 5 + [{"agent": "10.0.0.3"}, {}])
