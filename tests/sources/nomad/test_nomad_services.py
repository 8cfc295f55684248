"""What becomes of instances and their VIPs over time, and of faults that a real Nomad does not have on demand."""

import pytest
import trio

from pyminuteman.sources.nomad.answers import (
    Allocation,
    Frame,
    Port,
    Registration,
    Report,
    Service,
    Wanted,
    read_allocation,
    read_events,
    read_job,
    read_registrations,
    read_versions,
)
from pyminuteman.sources.nomad.services import KEPT_SECONDS, Services
from pyminuteman.sources.nomad.source import NomadSource
from tests.sources.unix_server import collecting, serving
from tests.support.nomad.double import HOST, NomadDouble, allocation
from tests.support.virtual_time import on_virtual_clock

WEB, OTHER = Service("default", "web"), Service("default", "other")
PRODUCTION, CANARY = "vip=tcp://web:80", "vip=tcp://canary:80"
RUNNING, LOST = Allocation(Report("running", version=1)), Allocation(Report("lost", version=1))
STARTING = Allocation(Report("pending", version=1), "bridge")


def row(port, *tags):
    return Registration(f"a{port}", HOST, port, frozenset(tags or [PRODUCTION]))


def tell(services, now, reading, **allocations):
    services.update(reading, {name: allocations.get(name, RUNNING) for name in services.to_ask(reading)}, now)
    return weights(services, now)


def weights(services, now):
    state = services.state(now)
    assert not state.problems
    return {vip.key.host.label: {backend.port: backend.weight for backend in vip.backends} for vip in state.vips}


@pytest.fixture
def services():
    known = Services()
    tell(known, 0, {WEB: [row(1), row(2)]})
    return known


def test_a_stopped_instance_is_halted_for_two_seconds(services):
    assert tell(services, 10, {WEB: [row(2)]}) == {"web": {1: 0, 2: 1}}
    assert (services.due, weights(services, 12)) == (12, {"web": {2: 1}})


def test_a_stop_of_most_instances_is_shown_for_longer_and_their_vip_stays_for_five_minutes(services):
    tell(services, 10, {WEB: []})
    assert [weights(services, now) for now in (39, 40, 309, 310)] == [{"web": {1: 0, 2: 0}}, {"web": {}}, {"web": {}}, {}]


def test_a_job_that_has_died_keeps_its_vip_for_as_long_as_it_asks_for_it(services):
    def after(now, wanted):
        services.update_jobs(dict.fromkeys(services.jobs_to_ask(now), wanted), now)
        return weights(services, now)

    tell(services, 10, {WEB: []})
    assert not services.jobs_to_ask(200)
    assert all(after(now, Wanted(frozenset({("web", PRODUCTION)}))) == {"web": {}} for now in range(45, 3600, 45))
    assert [after(now, Wanted()) for now in range(3600, 3950, 45)][-1] == {}


def test_lost_instances_stay_only_while_they_are_the_last(services):
    assert tell(services, 10, {WEB: [row(2)]}, a1=LOST) == {"web": {2: 1}}
    assert tell(services, 11, {WEB: [row(9, CANARY)]}, a2=LOST) == {"web": {2: 1}, "canary": {9: 1}}
    assert tell(services, 12, {WEB: [row(3)]}, a3=STARTING)["web"] == {2: 1}
    assert (services.starting(), tell(services, 13, {WEB: [row(3)]})["web"]) == ({WEB}, {3: 1})


def test_lost_instances_go_after_five_minutes_unless_they_return(services):
    tell(services, 10, {WEB: []}, a1=LOST, a2=LOST)
    assert weights(services, 9 + KEPT_SECONDS) == {"web": {1: 1, 2: 1}}
    assert weights(services, 10 + KEPT_SECONDS) == {}
    tell(services, 400, {WEB: [row(1)]})
    tell(services, 401, {WEB: []}, a1=LOST)
    assert tell(services, 402, {WEB: [row(1)]}) == weights(services, 1000) == {"web": {1: 1}}


def test_a_promoted_canary_leaves_its_own_vip_and_brings_its_new_settings():
    services = Services()
    tell(services, 0, {WEB: [row(1, PRODUCTION, "check=http:/old"), row(2, CANARY)]})
    assert tell(services, 10, {WEB: [row(2, PRODUCTION, "check=http:/new")]}) == {"web": {1: 0, 2: 1}, "canary": {2: 1}}
    assert [str(vip.settings.check) for vip in services.state(10).vips] == ["None", "http:/new"]
    assert [weights(services, now)["canary"] for now in (15, 50)] == [{2: 0}, {}]


def test_the_old_instances_serve_until_a_late_canary_has_its_tags(services):
    tell(services, 1, {WEB: [row(1), row(2), row(3, CANARY)]})
    assert tell(services, 10, {WEB: [row(3, CANARY)]})["web"] == {1: 1, 2: 1}
    assert tell(services, 12, {WEB: [row(3)]})["web"] == {1: 0, 2: 0, 3: 1}


def test_the_old_instances_also_wait_for_a_canary_that_asks_for_no_vip(services):
    assert tell(services, 10, {WEB: [row(3, "check=tcp")]}) == {"web": {1: 1, 2: 1}}
    assert tell(services, 12, {WEB: [row(3)]}) == {"web": {1: 0, 2: 0, 3: 1}}


def test_an_instance_that_goes_before_it_has_an_address_is_never_used(services):
    assert tell(services, 10, {WEB: [row(1), row(2), row(3, CANARY)]}, a3=STARTING)["canary"] == {}
    assert tell(services, 11, {WEB: [row(1), row(2)]}, a3=LOST)["canary"] == {3: 0}


def test_a_tag_with_a_mistake_is_not_kept(services):
    services.update({OTHER: [row(3, "vip=web:80x")]}, {}, 10)
    assert services.state(10).problems
    assert tell(services, 11, {OTHER: []}) == {"web": {1: 1, 2: 1}}


def test_a_renamed_service_gets_its_vip_at_once(services):
    assert tell(services, 10, {WEB: [], OTHER: [row(3)]}) == {"web": {3: 1}}


def test_an_unchanged_reading_builds_no_new_state(services):
    before = services.state(1)
    tell(services, 2, {WEB: [row(1), row(2)]})
    assert services.state(2) is before


def only_backend(services, now=10):
    (vip,) = services.state(now).vips
    return next(((str(one.key), str(one.local or ""), one.needs_docker_proxy) for one in vip.backends), None)


def located(answer, address=HOST, port=2000, label="http"):
    services = Services()
    allocations = {} if answer is None else {"a": read_allocation(answer)}
    services.update({WEB: [Registration("a", address, port, frozenset({PRODUCTION}), (("task", label),))]}, allocations, 0)
    return only_backend(services) or " ".join(problem.reason for problem in services.state(10).problems)


@pytest.mark.parametrize(
    ("answer", "local"),
    [
        (allocation(), ""),
        (allocation("failed", "bridge", "", 2000), ""),
        (allocation("running", "bridge", "172.26.64.2", 2000, 80), "172.26.64.2:80"),
        (allocation("running", "bridge", "172.26.64.2", 2000), "172.26.64.2:2000"),
        (allocation("running", "cni/own", "172.26.64.2", 2000, -1), "172.26.64.2:2000"),
    ],
)
@pytest.mark.parametrize("address", [HOST, "192.0.2.7"], ids=["the port's address", "another of its host"])
def test_an_allocation_gives_the_endpoint_on_its_bridge(answer, local, address):
    assert located(answer, address) == (f"{address}:2000", local, False)


def of_docker(mode="", status="running", driver="docker", **config):
    task = {
        "Driver": driver,
        "Config": {"ports": ["http"], **config},
        "Services": [{"PortLabel": "http", "AddressMode": mode}],
    }
    shared = {"Ports": [{"Label": "http", "HostIP": HOST, "Value": 2000, "To": 80}]}
    job = {"TaskGroups": [{"Name": "group", "Tasks": [task]}]}
    return allocation(status) | {"AllocatedResources": {"Shared": shared}, "TaskGroup": "group", "Job": job}


@pytest.mark.parametrize(
    ("answer", "registered", "backend"),
    [
        (of_docker(), (HOST, 2000), (f"{HOST}:2000", "", True)),
        (of_docker(network_mode="host"), (HOST, 2000), (f"{HOST}:2000", "", False)),
        (of_docker("driver"), ("172.17.0.2", 80), (f"{HOST}:2000", "172.17.0.2:80", False)),
        (of_docker("driver"), ("172.17.0.2", 0), (f"{HOST}:2000", "172.17.0.2:80", False)),
        (of_docker("driver", "pending"), ("172.17.0.2", 80), (f"{HOST}:2000", "", True)),
        (of_docker(network_mode="overlay"), ("10.200.0.2", 80), ("10.200.0.2:80", "", False)),
    ],
)
def test_a_task_of_dockers_driver_is_reached_at_its_hosts_port_unless_it_has_another_network(answer, registered, backend):
    assert located(answer, *registered) == backend


@pytest.mark.parametrize(
    ("network_mode", "registered", "backend"),
    [
        ("", "10.88.0.2", (f"{HOST}:2000", "10.88.0.2:80")),
        ("podman", "10.88.0.2", (f"{HOST}:2000", "10.88.0.2:80")),
        ("task:first", "10.88.0.2", (f"{HOST}:2000", "10.88.0.2:80")),
        ("pasta", "", (f"{HOST}:2000", "")),
        ("host", "", (f"{HOST}:80", "")),
        ("lan", "10.200.0.2", ("10.200.0.2:80", "")),
        ("lan", "", (f"{HOST}:2000", "")),
    ],
)
def test_podmans_driver_registers_the_containers_address_in_every_mode(network_mode, registered, backend):
    answer = of_docker(driver="podman", network_mode=network_mode)
    answer["Job"]["TaskGroups"][0]["Tasks"].append({"Name": "first", "Driver": "podman"})
    answer["AllocatedResources"]["Shared"]["Ports"].insert(0, {"Label": "other", "HostIP": HOST, "Value": 2001})
    assert located(answer, registered, 80) == (*backend, False)


def test_an_address_on_a_bridge_is_refused_if_no_port_is_known_to_lead_there():
    assert 'ports = ["LABEL"]' in located(of_docker("driver", ports=[]), "172.17.0.2", 80)
    assert "cannot be read" in located(None, "172.26.64.2", 80)
    assert "no address" in located(of_docker(driver="podman", ports=[]), "", 80)


@pytest.mark.parametrize("status", ["running", "lost"])
def test_an_address_that_another_allocation_of_the_host_has_taken_is_not_used(status):
    services, inside = Services(), ("172.26.64.2",)
    known = Allocation(Report("running", "n1", inside, 5), "bridge", (Port("http", HOST, 1, 80),))
    tell(services, 0, {WEB: [row(1)]}, a1=known)
    if status == "lost":
        tell(services, 1, {WEB: []}, a1=known._replace(report=known.report._replace(status="lost")))
    for report, local in (
        (Report("running", "n2", inside, 6), "172.26.64.2:80"),
        (Report("running", "n1", inside, 7), ""),
        (Report("running", "n1", ("172.26.64.3",), 8), "172.26.64.2:80"),
    ):
        services.allocations.hear({"without a VIP": report})
        assert only_backend(services) == (f"{HOST}:1", local, False)


@pytest.mark.parametrize(("owner", "label"), [("task", "api-http"), ("group-api", "api-http"), ("group-api", "http")])
def test_a_ports_label_is_found_although_names_have_dashes(owner, label):
    row = {"ID": f"_nomad-task-a1-{owner}-api-{label}", "AllocID": "a1", "ServiceName": "api", "CreateIndex": 1}
    assert read_registrations([row])[0].label({"task", "group-api"}) == label


def test_a_variable_in_a_jobs_service_or_tag_stands_for_anything():
    block = {"Name": "${NOMAD_JOB_NAME}-web", "Tags": ["minuteman.vip=tcp://[fd00::1]:${NOMAD_META_port}"]}
    wanted = read_job({"Status": "running", "TaskGroups": [{"Count": 1, "Services": [block]}]})
    assert [wanted.has(name, "vip=tcp://[fd00::1]:80") for name in ("shop-web", "shop")] == [True, False]


def test_a_repeated_event_brings_no_former_address_back():
    services = Services()
    known = Allocation(Report("running", "n1", ("172.26.64.2",), 5), "bridge", (Port("http", HOST, 1, 80),))
    tell(services, 0, {WEB: [row(1)]}, a1=known)
    before = services.state(1)
    services.allocations.hear({"a1": Report("running", "n1", ("172.26.64.3",), 4), "b": known.report._replace(version=3)})
    assert services.state(2) is before


@pytest.mark.parametrize("answer", [{}, [{"CreateIndex": 1, "ID": "", "Tags": ["minuteman.vip"], "AllocID": 1}]])
def test_another_shape_is_never_an_empty_list(answer):
    with pytest.raises(TypeError):
        read_registrations(answer)


def test_events_name_their_services_and_a_heartbeat_names_none():
    event = {"Payload": {"Service": {"Namespace": "default", "ServiceName": "web"}}}
    assert [read_events(frame) for frame in ({"Index": 7, "Events": [event]}, {})] == [Frame(7, [WEB], {}), Frame(0, [], {})]


@pytest.mark.parametrize("fault", [403, 500, "odd"])
@on_virtual_clock
async def test_an_unreadable_allocation_affects_only_its_service_until_it_is_read(tmp_path, fault):
    double = NomadDouble(poll_seconds=1)
    double.is_open = True
    for name in ("odd", "web"):
        double.run(name, {name: [f"minuteman.vip=tcp://{name}:80"]})
    double.allocations["a20000"] = fault
    async with serving(double.answer, tmp_path) as server:
        source = NomadSource("http://nomad.invalid", server.http, region="east")
        async with collecting(source) as states:
            await trio.sleep(5)
            assert [problem.where for problem in states[-1].problems] == ["service default/odd"]
            assert [len(vip.backends) for vip in states[-1].vips] == [1, 1]
            double.allocations["a20000"] = allocation("running", "bridge", "172.26.64.2", 20_000, 80)
            await trio.sleep(11)
    assert [str(vip.backends[0].local) for vip in states[-1].vips] == ["172.26.64.2:80", "None"]
    assert (states[-1].problems, source.status.counters["failures"]) == ((), 0)
    assert len(server.asked("/a20001")) == 1
    assert all("region=east" in request.target for request in server.requests)


@on_virtual_clock
async def test_a_change_without_an_event_behind_one_with_an_event_arrives_within_a_minute(tmp_path):
    double = NomadDouble(poll_seconds=0.25)
    double.is_open = True
    double.run("web", {"web": ["minuteman.vip=tcp://web:80"]})
    async with (
        serving(double.answer, tmp_path) as server,
        collecting(NomadSource("http://nomad.invalid", server.http)) as states,
    ):
        await trio.sleep(5)
        double.rows[0] |= {"Port": 1}
        double.run("zeta", {"zeta": ["minuteman.vip=tcp://zeta:80"]})
        await trio.sleep(5)
        assert states[-1].vips[0].backends[0].port == 20_000
        await trio.sleep(60)
        assert [backend.port for backend in states[-1].vips[0].backends] == [1]


@on_virtual_clock
async def test_a_restore_that_has_forgotten_the_allocations_stops_no_instance(tmp_path):
    double = NomadDouble(poll_seconds=1)
    double.is_open = True
    double.run("web", {"web": ["minuteman.vip=tcp://web:80"]})
    async with serving(double.answer, tmp_path) as server:
        source = NomadSource("http://nomad.invalid", server.http)
        async with collecting(source) as states:
            await trio.sleep(5)
            double.rows, double.allocations, double.index = [], {}, 1
            await trio.sleep(120)
    assert (len(states), source._services.registrations) == (1, {})


def test_an_event_changes_an_allocation_only_if_it_is_newer():
    services = Services()
    tell(services, 0, {WEB: [row(1)]}, a1=STARTING)
    services.allocations.hear({"a1": Report("running", version=1)})
    assert weights(services, 1) == {"web": {}}
    services.allocations.hear({"a1": Report("running", version=2)})
    assert weights(services, 2) == {"web": {1: 1}}


def test_an_instance_without_a_port_is_refused_and_is_not_halted_when_it_stops(services):
    services.update({WEB: [row(1), row(2), row(0)]}, {"a0": RUNNING}, 10)
    (problem,) = services.state(10).problems
    assert "it has no port" in problem.reason
    assert tell(services, 11, {WEB: [row(1), row(2)]}) == {"web": {1: 1, 2: 1}}


def test_a_malformed_address_of_an_unknown_allocation_is_reported_as_such():
    reason = located(None, address="not an address")
    assert "not an address" in reason
    assert "bridge" not in reason


@pytest.mark.parametrize(
    ("block", "inner"),
    [({"AddressMode": "alloc"}, {"http": True}), ({"AddressMode": "host"}, {}), ({"Address": "192.0.2.1"}, {})],
)
def test_a_service_with_its_hosts_address_or_a_fixed_one_is_not_inside_its_allocation(block, inner):
    job = {"TaskGroups": [{"Name": "web", "Services": [{"PortLabel": "http", **block}]}]}
    assert read_allocation(allocation(mode="bridge") | {"TaskGroup": "web", "Job": job}).inner == inner


def test_a_list_of_allocations_gives_the_version_of_each():
    assert read_versions([{"ID": "a1", "ModifyIndex": 7}, {"ID": "a2", "ModifyIndex": 9}]) == {"a1": 7, "a2": 9}


@pytest.mark.parametrize(
    ("state", "is_wanted"),
    [({"Stop": True}, False), ({"Type": "batch"}, False), ({"Type": "sysbatch"}, False), ({"Type": "service"}, True)],
)
def test_a_dead_job_asks_for_its_vip_unless_it_was_stopped_or_has_finished(state, is_wanted):
    group = {"Count": 1, "Services": [{"Name": "web", "Tags": [f"minuteman.{PRODUCTION}"]}]}
    assert read_job({"Status": "dead", "TaskGroups": [group], **state}).has("web", PRODUCTION) == is_wanted


def test_an_early_answer_about_a_job_does_not_replace_its_review(services):
    tell(services, 10, {WEB: []})
    jobs = services.jobs_to_ask(9 + KEPT_SECONDS)
    services.update_jobs(dict.fromkeys(jobs, Wanted()), 20)
    assert services.jobs_to_ask(9 + KEPT_SECONDS) == jobs != set()
