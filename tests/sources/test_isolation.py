"""Adding a refused or invalid item changes no other VIP, opens no connection, and takes bounded time and memory."""

import json
import tracemalloc
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
import trio

from pyminuteman import VIP, Backend, HealthCheck, VIPSettings
from pyminuteman.controller.backends.checks.targets import checks_of_vip
from pyminuteman.controller.claims.sources import PublishOptions
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import Attempt
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.consul.answers import read_catalog, read_instances
from pyminuteman.sources.docker.vips import HostNetwork
from pyminuteman.sources.document import read_document, read_json
from pyminuteman.sources.file import read_text_as
from pyminuteman.sources.keyed import KeyedVIPs
from pyminuteman.sources.mesos.state import MesosState
from pyminuteman.sources.mesos.vips import vips_of
from pyminuteman.sources.nomad.answers import Service, read_registrations
from pyminuteman.sources.nomad.services import Services
from pyminuteman.sources.push import PushSource
from pyminuteman.sources.tagged_services import assemble
from pyminuteman.vips.policy import Policy
from tests.controller.kernel_rig import API, WEB, vip
from tests.controller.virtual_cluster import POLICY, open_cluster
from tests.support.sources import kubernetes_objects
from tests.support.sources import marathon_apps as apps
from tests.support.sources.docker_containers import DRIVERS, EVERY, HERE, container, state_of
from tests.support.virtual_time import on_virtual_clock

# An item is the address of a VIP on port 80, the port of its backend on 10.0.0.5, and its settings as text.
GOOD = "11.0.0.2", 8080, {}
ODD_PORT = 6666
OPERATORS, FORBIDDEN, FREE = "11.0.0.1", "192.0.2.1", "11.0.0.3"


def labels(address, settings):
    return {f"minuteman.{name}": value for name, value in {"vip": f"tcp://{address}:80", **settings}.items()}


def docker(*items):
    def one(address, port, settings):
        published = {"80/tcp": [{"HostIp": EVERY, "HostPort": str(port)}]}
        networks = {"bridge": {"NetworkID": "n0", "IPAddress": "10.17.0.2"}}
        return container(f"c{port}", labels(address, settings), published=published, networks=networks)

    return state_of(*(one(*item) for item in items))


def consul(*items, last=None):
    catalog, instances = {}, {}
    for address, port, settings in items:
        tags = catalog[f"s{port}"] = [f"{key}={value}" for key, value in labels(address, settings).items()]
        service = {"ID": "i", "Service": f"s{port}", "Address": "10.0.0.5", "Port": port, "Tags": tags}
        instances[f"s{port}"], _ = read_instances([{"Node": {"Node": "n"}, "Checks": [], "Service": service}])
    return assemble({}, read_catalog(catalog), instances, with_agents=False, last=last)


def nomad(*items):
    reading, services = {}, Services()
    for address, port, settings in items:
        tags = [f"{key}={value}" for key, value in labels(address, settings).items()]
        listed = {"ID": "i", "AllocID": "a", "CreateIndex": 1, "Address": "10.0.0.5", "Port": port, "Tags": tags}
        reading[Service("default", f"s{port}")] = read_registrations([listed])
    services.update(reading, {}, 0)
    return services.state(0)


def row(address, port, settings):
    plain = {name: json.loads(value) if value.startswith('{"') else value for name, value in settings.items()}
    return {"listen": f"tcp://{address}:80", "backend": [{"address": "10.0.0.5", "port": port}], **plain}


def pushed_or_polled(*items):
    return read_json(json.dumps({"vip": [row(*item) for item in items]}).encode(), "", ())


def file(*items):
    reading = read_text_as("json", json.dumps({"vip": [row(*item) for item in items]}), Path("vips.json"))
    return SourceState.of(reading.vips, reading.problems, reading.wrong)


def etcd(*items):
    keyed = KeyedVIPs()
    keyed.change({b"%d" % item[1]: json.dumps(row(*item)).encode() for item in items})
    return keyed.state()


def marathon(*items):
    def one(address, port, _settings):
        task = apps.task(id=f"t{port}", host="10.0.0.5", ports=[port])
        return apps.app(task, id=f"/a{port}", portDefinitions=[apps.definition(f"{address}:80")])

    return apps.vips(*(one(*item) for item in items)).state


def mesos(*items):
    def one(address, port, _settings):
        ports = [{"number": port, "protocol": "tcp", "labels": {"labels": [{"key": "VIP_0", "value": f"{address}:80"}]}}]
        names = {"id": f"t{port}", "name": f"t{port}", "framework_id": "f", "slave_id": "a"}
        return names | {"state": "TASK_RUNNING", "discovery": {"ports": {"ports": ports}}}

    frameworks = [{"id": "f", "name": "f", "tasks": [one(*item) for item in items]}]
    agents = [{"id": "a", "hostname": "10.0.0.5", "pid": "slave(1)@10.0.0.5:5051"}]
    return vips_of(
        MesosState.of_state(
            {"pid": "master@10.0.0.9:5050", "leader": "master@10.0.0.9:5050", "frameworks": frameworks, "slaves": agents}
        ).tasks()
    ).state


def kubernetes(*items):
    objects = []
    for address, port, _ in items:
        names = {"name": f"s{port}", "labels": {"kubernetes.io/service-name": f"s{port}"}}
        objects.append({"kind": "Service", "metadata": names, "spec": {"clusterIPs": [address], "ports": [{"port": 80}]}})
        places = {"addressType": "IPv4", "ports": [{"port": port}], "endpoints": [{"addresses": ["10.0.0.5"]}]}
        objects.append({"kind": "EndpointSlice", "metadata": names, **places})
    return kubernetes_objects.state_of(*map(kubernetes_objects.as_stored, objects))


WITH_SETTINGS = [docker, consul, nomad, pushed_or_polled, etcd]


def odd_texts(rng):
    size = rng.choice((1200, 1900, 8000))
    return [
        '{ kind = "http", port' + ".x" * size + " = 1 }",
        '{ kind = "http", timeout = [{ x' + ".x" * size + " = 1 }] }",
        '{ kind = "http", rise = 0x' + "ab" * size + " }",
        "{}\n" + "x." * size + "x = 1",
        "{ x = " + "[" * size,
        json.dumps({"kind": "exec", "command": "/" + "x" * size}),
        json.dumps({"kind": "https", "ca_file": "/etc/hostname"}),
        json.dumps({"kind": "http", "statuses": [200] * 501}),
        "exec:/bin/true",
        "9" * size * 10,
        "!" + "".join(rng.choices("{}[]=\"'\\\n\0\ud800é%.:/ x1", k=rng.randrange(200))),
    ]


def odd_items(read, rng):
    for address in (OPERATORS, FORBIDDEN):
        yield address, ODD_PORT, {}
        yield address, 80, {"check": json.dumps({"kind": "tcp", "port": ODD_PORT, "send": "hello"})}
    for text in odd_texts(rng):
        yield f"[{text}", ODD_PORT, {}
        for name in (
            ("check", rng.choice(("flags", "drain", "persistence", "forward", "chekc"))) if read in WITH_SETTINGS else ()
        ):
            yield (FORBIDDEN if name == "chekc" else FREE), ODD_PORT, {name: text}


@pytest.fixture
def checks(monkeypatch):
    """The checks that are run, as text. They pass."""
    made = set()

    async def attempt(check, _seconds):
        made.add(repr(check))
        return Attempt(Result.PASSED, took_seconds=0.003)

    monkeypatch.setattr("pyminuteman.health.running.runner.attempt", attempt)
    monkeypatch.setattr("pyminuteman.health.running.runner.plain_connection", lambda _check: None)
    return made


async def node_with_two_sources(cluster):
    node, other = await cluster.start(), PushSource()
    options = dict.fromkeys(("web", "other"), PublishOptions())
    node.configure(runners=[*node.sources.runners, node.reader("other", other)], options=options, policy=SourceHealthConfig())
    node.source.push([vip(WEB, 5)])
    await trio.sleep(3)
    return node, other


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("read", [*WITH_SETTINGS, file, marathon, mesos, kubernetes])
@on_virtual_clock
async def test_a_refused_or_invalid_item_harms_no_other(read, seed, checks) -> None:
    async with open_cluster() as cluster:
        node, other = await node_with_two_sources(cluster)
        node.runner.parts.builder.set_policy(Policy((replace(POLICY.rules[0], names=False),)))  # much odd text is a valid name
        other.push(read(GOOD))
        await trio.sleep(3)
        assert (node.kernel.weights(WEB), node.kernel.weights(API), len(checks)) == ({5: 1}, {5: 1}, 2)
        before = dict(node.runner.state.services), set(checks)
        for item in odd_items(read, Random(seed)):  # noqa: S311 - seeded
            tracemalloc.start()
            try:
                state = read(GOOD, item)
                assert tracemalloc.get_traced_memory()[1] < 8 << 20
            finally:
                tracemalloc.stop()
            other.push(state)
            await trio.sleep(3)
            assert (dict(node.runner.state.services), checks) == before, repr(item)[:200]
            assert state.problems or node.runner.parts.builder.judgement.refusals, "it is not silent"


@pytest.mark.parametrize("read", WITH_SETTINGS)
def test_the_parsers_that_take_quadratic_time_get_no_long_text(read, monkeypatch) -> None:
    for parser in ("shlex.split", "tomllib.loads"):
        monkeypatch.setattr(parser, lambda *_: pytest.fail("it was parsed"))
    for check in (json.dumps({"kind": "exec", "command": "x" * 100_000}), "{ " + "x." * 100_000):
        assert len(read(GOOD, (FREE, ODD_PORT, {"check": check})).problems) == 1


@on_virtual_clock
async def test_checks_follow_the_verdict_of_the_policy(checks) -> None:
    async def checked():
        await trio.sleep(1)
        checks.clear()
        await trio.sleep(5)
        return {port for port in (80, 81, 82) if any(f"port={port}," in check for check in checks)}

    async with open_cluster() as cluster:
        node, other = await node_with_two_sources(cluster)
        assert node.runner.round_trips() == {"10.0.0.5": 0.003}
        backends = [Backend("10.0.0.6", 81), Backend("127.0.0.1", 82)]
        other.push([VIP.tcp(OPERATORS, 80, backends, VIPSettings(check=HealthCheck("tcp")))])
        assert await checked() == {80}
        node.source.push([])
        assert await checked() == {81}
        for policy, ports in ((Policy(), set()), (POLICY, {81})):
            node.runner.parts.builder.set_policy(policy)
            node.runner.wake()
            assert await checked() == ports


@pytest.mark.parametrize("read", [docker, consul])
@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"check": '{ kind = "tcp", timeout = 61 }'}, "at most 60 s"),
        ({"check": '{ kind = "tcp", interval = 0.05 }'}, "at least 0.1 s"),
        ({"check": '{ kind = "tcp", fast_interval = 0.05 }'}, "fast_interval must be at least 0.1 s"),
        ({"prefer": "x" * 4097}, "the limit is 4,096"),
        ({f"v{number}.vip": f"tcp://11.0.1.{number}:80" for number in range(100)}, "more than 100 VIPs"),
    ],
)
def test_a_limit_is_named(read, settings, text) -> None:
    state = read(GOOD, (FREE, ODD_PORT, settings))
    assert (state.vips, [text in problem.reason for problem in state.problems]) == (read(GOOD).vips, [True])


@pytest.mark.parametrize(("read", "module"), [(docker, "docker.labels"), (docker, "tags"), (consul, "tags")])
def test_an_unexpected_error_costs_only_its_item(read, module, monkeypatch) -> None:
    monkeypatch.setattr(f"pyminuteman.sources.{module}.check_length", lambda value: 1 / (FREE not in value))
    state = read(GOOD, (FREE, ODD_PORT, {"prefer": FREE}))
    assert (state.vips, ["ZeroDivisionError" in problem.reason for problem in state.problems]) == (read(GOOD).vips, [True])


@pytest.mark.parametrize("check", [["exec"], "exec:/bin/true --password=hush"])
@pytest.mark.parametrize("require_files", [None, lambda _check: None])
def test_an_odd_check_is_refused_without_being_quoted(check, require_files) -> None:
    (fault,) = read_document({"vip": [row(*GOOD) | {"check": check}]}, require_files).faults
    assert "hush" not in fault.reason


def test_a_new_service_gets_the_vip_of_another_only_when_that_lets_go() -> None:
    before, rival = consul(GOOD), (GOOD[0], ODD_PORT, {})
    assert consul(GOOD, rival, last=before).vips == before.vips
    assert consul(rival, last=before).vips == consul(rival).vips


@on_virtual_clock
async def test_a_source_that_raises_is_failing_until_it_is_read() -> None:
    source = PushSource()
    source.push([])
    states, source.states = source.states, None
    async with open_cluster() as cluster:
        await cluster.start(source)
        assert "internal error" in source.status.reason
        source.states = states
        await trio.sleep(6)
        assert source.status.reason == ""


@pytest.mark.parametrize(
    ("network", "mode", "own", "places"),
    [
        (HERE, "bridge", HERE.hosts, {"172.17.0.2:9000"}),
        (HERE, "bridge", (), {"nowhere"}),
        (HERE, "host", HERE.hosts, {"10.0.0.5:9000", "[fd00::5]:9000"}),
        (HostNetwork(HERE.hosts, DRIVERS, only_here=True), "bridge", HERE.hosts, {"172.17.0.2:9000"}),
        (HostNetwork(HERE.hosts, DRIVERS, is_rootless=True), "bridge", HERE.hosts, {"nowhere"}),
    ],
)
def test_a_containers_check_never_goes_to_its_host_in_its_place(network, mode, own, places) -> None:
    published = {"80/tcp": [{"HostIp": address, "HostPort": "8080"} for address in (EVERY, "::")]}
    asked = {"minuteman.name": "web", "minuteman.check": '{ kind = "tcp", port = 9000 }'}
    (found,) = state_of(container("web", asked, published=published, mode=mode), surroundings=network).vips
    targets = checks_of_vip(found, SourceHealthConfig(), own).values()
    assert {str(getattr(target.check, "place", "nowhere")) for target in targets} == places
