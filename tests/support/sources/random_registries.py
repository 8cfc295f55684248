"""Seeded histories of Consul and Nomad, with rivals, mistakes, shared addresses and instances that come and go."""

from random import Random

from pyminuteman.sources.consul.answers import VisibleInstances, read_instances
from pyminuteman.sources.nomad.answers import Allocation, Port, Registration, Report, Service

_CLAIMS = ["vip=tcp://198.18.0.1:80", "vip=tcp://198.18.0.2:80", "vip=tcp://web:80"] * 4 + ["vip=tpc://198.18.0.1:80"]
_SETTINGS = ["scheduler=rr", "scheduler=wrr", "scheduler=nonsense", "backup", "backup=maybe", "forward=route", "colour=red"]


def _tags(random):
    return frozenset(random.sample(_CLAIMS, random.choice([1, 1, 2])) + random.sample(_SETTINGS, random.choice([0, 0, 0, 1])))


def consul_history(seed, steps=40):
    """Yield all services after each change of one. The others stay the same objects, as in the source."""
    random, rows, services = Random(seed), {name: {} for name in "abcd"}, {}  # noqa: S311 - of a test
    for _ in range(steps):
        name, number = random.choice("abcd"), random.randrange(5)
        rows[name].pop(number, None)
        if random.random() < 0.75:
            address = random.choice(["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "fd00::1", "224.0.0.1"])
            service = {"Service": name, "ID": str(number), "Address": address, "Port": random.choice([80, 8080])}
            service["Tags"] = [f"minuteman.{tag}" for tag in sorted(_tags(random))]
            checks = [{"Status": random.choice(["passing", "passing", "warning", "critical"]), "Output": "some"}]
            rows[name][number] = {"Node": {"Node": "n", "Address": "10.1.0.1"}, "Service": service, "Checks": checks}
        instances = [one._replace(is_halted=not one.weight) for one in read_instances(list(rows[name].values()))[0]]
        services[name] = VisibleInstances(tuple(instances))
        yield dict(services)


def _allocation(random, version):
    node = random.randrange(1, 4)
    status = random.choice(["running"] * 4 + ["pending", "lost", "complete"])
    report = Report(status, f"n{node}", random.choice([(), ("172.26.64.2",), ("172.26.64.3",)]), version)
    ports = (Port("http", f"10.0.0.{node}", random.randrange(2000, 2004), 80),)
    network = random.choice(["", "bridge", "cni/flat"])
    return Allocation(report, network, ports, random.choice([{}, {"http": network == "bridge"}]), job_index=random.randrange(3))


def nomad_history(seed, services, steps=60):
    """Tell `services` of one change after another, and yield the time after each."""
    random, now = Random(seed), 0.0  # noqa: S311 - of a test
    rows = {Service(namespace, name): {} for namespace in ("one", "two") for name in "ab"}
    for version in range(1, steps):
        now += random.choice([0.1, 0.1, 1, 3, 40, 200])
        service = random.choice(list(rows))
        name = f"{service.namespace}{service.name}{random.randrange(4)}"
        if random.random() < 0.25:
            services.allocations.hear({random.choice([name, "other"]): _allocation(random, version).report})
        else:
            rows[service].pop(name, None)
            if random.random() < 0.7:
                address, port = random.choice(
                    [("10.0.0.1", 2000), ("10.0.0.2", 2001), ("172.26.64.2", 80), ("172.26.64.3", 80)]
                )
                rows[service][name] = Registration(name, address, port, _tags(random), (("group-g", "http"),), service.name)
            reading = {service: tuple(rows[service].values())}
            services.update(reading, {asked: _allocation(random, version) for asked in sorted(services.to_ask(reading))}, now)
        yield now
