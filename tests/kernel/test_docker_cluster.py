"""Containers of a real Docker behind a VIP of three daemons.

Clients of another host go through its kernel's table (`docker_stage`).
"""

import os
import shlex
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[2]))  # benchmarks are no part of what is installed

from benchmarks.sources.docker_guest import HALVES, answer, connected
from benchmarks.sources.docker_stage import LABELS, DockerStage, open_stage
from benchmarks.sources.engine_restart import two_hosts
from pyminuteman.host.filter.containers import remove_rules
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.sysctls import write_sysctl
from pyminuteman.testing.pytest_kernel import require_guest
from tests.conftest import ROOT
from tests.support.containment import require_own_modules
from tests.support.documents import typed
from tests.support.servers.docker_engine import Dockerd, why_no_dockerd
from tests.support.tools import needs
from tests.support.waiting import until

pytestmark = [pytest.mark.servers, needs(why_no_dockerd())]

GRACEFUL = "trap '' TERM; exec httpd -f -p 80 -h /www"
"""Goes on after its signal until the test kills it, like a server that finishes the requests that it has."""
AT_ONCE = "trap exit TERM; httpd -f -p 80 -h /www & wait"
WITHOUT_FORKS = r"""
$SIG{PIPE} = "IGNORE";
socket(LISTENER, 2, 1, 0) && bind(LISTENER, pack("S n x12", 2, 80)) && listen(LISTENER, 128) or die $!;
while (1) {
    accept(CLIENT, LISTENER) or next;
    while (<CLIENT>) { last if $_ eq "\r\n" }
    print CLIENT "HTTP/1.0 200 OK\r\n\r\n$ARGV[0]";
    close CLIENT;
}
"""
"""A web server in Perl, to be killed under load. httpd forks for each client, and a kill during a fork panics the guest."""
OPTIONS = ("-p", "80", "--stop-timeout", "180")
"""A container that outlives its stop timeout gets connections again."""
CLIENT = 1
RATE = 40


@pytest.fixture(scope="module")
def running_stage(request: pytest.FixtureRequest) -> Iterator[DockerStage]:
    require_guest(request.config)
    # These daemons reach their kernels through a relay, which has no list of connections. So every drain takes its whole time.
    with open_stage(size=3, settings={"ipvs.drain_seconds": "10"}) as stage:
        yield stage


@pytest.fixture
def stage(running_stage: DockerStage) -> Iterator[DockerStage]:
    yield running_stage
    running_stage.engines[0].remove_all()
    running_stage.wait_for({})


def run(stage: DockerStage, *names: str, command: str) -> dict[str, str]:
    """Containers that all kernels have; where each is."""
    for name in names:
        stage.engines[0].run(name, LABELS, *OPTIONS, command=command)
    places = {name: stage.at(name) for name in names}
    stage.wait_for(dict.fromkeys(places.values(), 1))
    return places


def minuteman(stage: DockerStage, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pyminuteman", *words]
    environment = os.environ | {"MINUTEMAN_SOCKET": str(stage.cluster.socket(0))}
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120, env=environment)


def in_use(stage: DockerStage) -> set[str]:
    """The backends that get new connections of the client. Others may stay in the table until their drain ends."""
    return {place for place, weight in stage.rows(CLIENT).items() if weight}


def end_load(stage: DockerStage, *names: str) -> set[str]:
    """End the load once these containers have answered, and return all that have. No request may have failed."""
    answered: set[str] = set()

    def have_answered() -> bool:
        found = stage.order(end=CLIENT)
        assert found["failures"] == []
        answered.update(found["answers"])
        if is_missing := not answered.issuperset(names):
            stage.order(begin=CLIENT, rate=RATE)
        return not is_missing

    until(have_answered, lambda: f"{names} answer, and not only {answered}")
    return answered


def test_a_rolling_replacement_fails_no_request(stage: DockerStage) -> None:
    engine, places = stage.engines[0], run(stage, "a0", "b0", "c0", command=GRACEFUL)
    stage.order(begin=CLIENT, rate=RATE)
    for old, new in (("a0", "a1"), ("b0", "b1"), ("c0", "c1")):
        end_load(stage, old)
        stage.order(begin=CLIENT, rate=RATE)
        engine.run(new, LABELS, *OPTIONS, command=GRACEFUL)
        del places[old]
        places[new] = stage.at(new)
        with ThreadPoolExecutor() as pool:
            pool.submit(engine.docker, "stop", old)
            until(lambda: in_use(stage) == set(places.values()), f"{new} has taken the place of {old}")
            end_load(stage, new)  # so the old container has finished its requests
            stage.order(begin=CLIENT, rate=RATE)
            engine.docker("kill", old)
        engine.docker("rm", old)
    stage.wait_for(dict.fromkeys(places.values(), 1))
    assert end_load(stage, *places) == {"a1", "b1", "c1"}


def test_a_server_that_starts_slowly_refuses_nobody(stage: DockerStage) -> None:
    engine, places = stage.engines[0], run(stage, "web1", command=GRACEFUL)
    stage.order(begin=CLIENT, rate=RATE)
    engine.run("web2", LABELS, "-p", "80", command=f"until test -e /tmp/go; do sleep 0.1; done; {GRACEFUL}")
    stage.wait_for({places["web1"]: 1, stage.at("web2"): 0})
    time.sleep(1)  # in which requests would meet it
    engine.docker("exec", "web2", "/bin/sh", "-c", "> /tmp/go")
    stage.wait_for({places["web1"]: 1, stage.at("web2"): 1})
    assert end_load(stage, "web1", "web2") == {"web1", "web2"}


def test_a_stopping_container_finishes_its_requests(stage: DockerStage) -> None:
    places = run(stage, "web1", "web2", command=GRACEFUL)
    stage.order(hold=CLIENT, count=4)
    with ThreadPoolExecutor() as pool:
        pool.submit(stage.engines[0].docker, "stop", "web1")
        stage.wait_for({places["web1"]: 0, places["web2"]: 1})
        stage.order(begin=CLIENT, rate=RATE)
        time.sleep(0.5)
        assert end_load(stage, "web2") == {"web2"}
        assert sorted(stage.order(finish=CLIENT)) == ["web1", "web1", "web2", "web2"]
        stage.engines[0].docker("kill", "web1")
    stage.wait_for({places["web2"]: 1})


def test_all_containers_can_be_stopped_together(stage: DockerStage) -> None:
    places = run(stage, "web1", "web2", "web3", command=AT_ONCE)
    stage.engines[0].docker("pause", *places)
    stage.wait_for(dict.fromkeys(places.values(), 0))
    stage.engines[0].docker("unpause", *places)
    stage.wait_for(dict.fromkeys(places.values(), 1))
    stage.engines[0].docker("stop", *places)
    stage.wait_for({})


def test_a_server_that_ends_at_once_is_drained_before(stage: DockerStage) -> None:
    engine, places = stage.engines[0], run(stage, "web1", "web2", command=AT_ONCE)
    stage.order(hold=CLIENT, count=4)
    stage.order(begin=CLIENT, rate=RATE)
    (typed_there,) = typed(ROOT / "docs/how-to/deploy-with-compose.md", "A server that exits at once")
    words = typed_there.replace("10.0.0.5:32774", places["web1"]).replace(
        "docker stop web", f"{shlex.join(engine.command)} stop web1"
    )
    with ThreadPoolExecutor() as pool:
        drained = pool.submit(minuteman, stage, *shlex.split(words)[1:])
        stage.wait_for({places["web1"]: 0, places["web2"]: 1})
        time.sleep(2)
        assert "web1" in engine.docker("ps"), "it has connections"
        assert sorted(stage.order(finish=CLIENT)) == ["web1", "web1", "web2", "web2"]
        assert drained.result().returncode == 0, drained.result()
    end_load(stage)
    stage.wait_for({places["web2"]: 1})
    engine.docker("start", "web1")
    stage.wait_for({stage.at("web1"): 1, places["web2"]: 1})


def test_the_drain_of_a_fixed_port_covers_the_next_container_and_that_of_a_range_does_not(stage: DockerStage) -> None:
    engine, ports = stage.engines[0], {"fixed": "8081:80", "chosen": "8090-8091:80"}

    def deploy(name: str, count: int = 1) -> set[str]:
        for number in range(count):
            engine.run(f"{name}{number}", LABELS, "-p", ports[name.rpartition("-")[0]], command=AT_ONCE)
        return {stage.at(f"{name}{number}") for number in range(count)}

    drained = deploy("fixed-old") | deploy("chosen-old")
    stage.wait_for(dict.fromkeys(drained, 1))
    for place in drained:
        assert minuteman(stage, "drain", "backend", place, "--yes").returncode == 0
    engine.docker("rm", "-f", "fixed-old0", "chosen-old0")
    (fixed,), chosen = deploy("fixed-new"), deploy("chosen-new", 2)
    stage.wait_for({fixed: 0} | dict.fromkeys(chosen, 1))
    assert "(fixed-new0)" in minuteman(stage, "drain", "list").stdout
    for place in drained:
        assert minuteman(stage, "undrain", "backend", place).returncode == 0
    stage.wait_for(dict.fromkeys({fixed, *chosen}, 1))


def test_a_container_without_a_port_is_reported_with_a_hint(stage: DockerStage) -> None:
    stage.engines[0].run("web1", LABELS)
    stage.cluster.wait_until(lambda: "web1" in minuteman(stage, "status").stdout, "the status has it")
    assert "docker run -p 80" in minuteman(stage, "status").stdout


def ask() -> str:
    with suppress(OSError), connected() as connection:
        return answer(connection, b"".join(HALVES))
    return "nobody"


def asked_from(engine: Dockerd, name: str) -> set[str]:
    """Who answers four requests from a container's network namespace."""
    sandbox = engine.docker("inspect", "-f", "{{.NetworkSettings.SandboxKey}}", name).strip()
    root = engine.socket.with_name("mnt").readlink().parents[1] / "root"
    return {in_namespace(f"{root}{sandbox.removeprefix('/var')}", ask) for _ in range(4)}


@pytest.fixture
def br_netfilter() -> Iterator[None]:
    """The module changes every bridge of the kernel, so later tests must not find it loaded."""
    require_own_modules()
    was_loaded = Path("/sys/module/br_netfilter").exists()
    subprocess.run(["modprobe", "br_netfilter"], check=True)
    yield
    if not was_loaded:
        subprocess.run(["rmmod", "br_netfilter"], check=True)


@pytest.mark.kernel(timeout=1200)
@pytest.mark.usefixtures("br_netfilter")
def test_containers_reach_a_vip_from_their_own_network_from_another_and_from_a_backend(tmp_path: Path) -> None:
    """Here the engine is in the guest too, so that replies meet its packet filter rules and its bridges."""
    with two_hosts(tmp_path) as (cluster, engine):

        def output(*command: str) -> str:
            return subprocess.run([*engine.inside, *command], capture_output=True, text=True, check=True).stdout

        cluster.start(range(2))
        engine.docker("network", "create", "shop")
        for name in ("web1", "web2"):
            engine.run(name, LABELS | {"minuteman.scheduler": "rr"}, "--network=shop", "-p", "80")
        engine.run("other", {}, command="exec sleep 1000")
        for client in ("other", "web1", "web2"):
            until(lambda client=client: asked_from(engine, client) == {"web1", "web2"}, partial(cluster.log, 0), 120)  # type: ignore[misc]
        assert output("bridge", "-d", "link").count("hairpin on") == 2, "the port of the container without labels is left alone"
        with cluster.table(0) as table:
            until(
                lambda: {row.port for _, rows in table.snapshot().items() for row in rows} == {80},
                "no published port is used, for Docker's proxy would accept connections for a dead container",
            )

        for node in range(2):
            cluster.signal(node, signal.SIGTERM)
            cluster.wait_ended(node, 120)
        assert asked_from(engine, "other") == {"web1", "web2"}, "the way back stays open while no daemon runs"
        remove_rules(cluster.netns(0))
        assert "minuteman" not in output("iptables", "-S", "DOCKER-USER")
        engine.remove_all()


@pytest.mark.kernel(timeout=1200)
def test_a_container_that_dies_behind_dockers_proxy_is_passed_over(tmp_path: Path) -> None:
    """A file names the published ports, and the engine's host has no daemon. So only the clients meet the fault."""
    with two_hosts(tmp_path) as (cluster, engine):
        for name in ("web1", "web2"):
            engine.run(name, {}, "-p", "80", command="httpd -f -p 80 -h /www & echo $! >/tmp/pid; wait; exec sleep 1000")
        # Without Docker's DNAT rules the proxy gets all connections, as it does with `--iptables=false`.
        subprocess.run([*engine.inside, "iptables", "-t", "nat", "-F", "DOCKER"], check=True)
        ports = [int(engine.docker("port", name, "80").split()[0].rpartition(":")[2]) for name in ("web1", "web2")]
        backends = ", ".join(f'{{ address = "{cluster.address(0)}", port = {port} }}' for port in ports)
        cluster.say(CLIENT, f'[[vip]]\nlisten = "{LABELS["minuteman.vip"]}"\nbackend = [{backends}]\n')
        cluster.start([CLIENT])

        def answers() -> set[str]:
            return {in_namespace(cluster.netns(CLIENT), ask) for _ in range(8)}

        def is_passed_over() -> bool:
            names = answers()
            (vip,) = cluster.ask(CLIENT, "/v1/backends")["vips"]
            return names == {"web2"} and {row["port"] for row in vip["backends"] if row["cause"] == "lagging"} == {ports[0]}

        until(lambda: answers() == {"web1", "web2"}, partial(cluster.log, CLIENT), 120)
        engine.docker("exec", "web1", "/bin/sh", "-c", "read pid </tmp/pid; kill $pid")
        until(is_passed_over, partial(cluster.log, CLIENT))
        in_namespace(cluster.netns(CLIENT), partial(socket.create_connection, (cluster.address(0), ports[0]))).close()
        engine.docker("exec", "web1", "httpd", "-p", "80", "-h", "/www")
        until(lambda: answers() == {"web1", "web2"}, partial(cluster.log, CLIENT))
        cluster.signal(CLIENT, signal.SIGTERM)
        cluster.wait_ended(CLIENT, 120)
        engine.remove_all()


@pytest.mark.kernel(timeout=1200)
def test_an_outside_client_reaches_containers_at_another_hosts_port_while_one_is_killed(tmp_path: Path) -> None:
    with two_hosts(tmp_path, outsiders=1) as (cluster, engine):
        with (cluster.directory(CLIENT) / "config.toml").open("a") as file:
            file.write('[host.ports]\n"80" = "tcp://web@docker:80"\n')
        for node in range(2):
            with (cluster.directory(node) / "config.toml").open("a") as file:
                file.write('[names]\nipv4_range = "11.1.0.1-11.1.255.254"\n')
        with cluster.namespaces.inside(CLIENT):
            write_sysctl("net.ipv4.ip_forward", "1")
        cluster.start(range(2))
        engine.add_image("perl", tmp_path / "image", {"perl": "bin/perl"})
        options = "--label", "minuteman.vip=tcp://web:80", "--label", "minuteman.scheduler=rr", "-p", "80"
        for name in ("web1", "web2"):
            engine.docker("run", "-d", "--name", name, *options, "perl", "/bin/perl", "-e", WITHOUT_FORKS, name)

        def connect() -> socket.socket:
            with cluster.namespaces.inside(2):
                return socket.create_connection((cluster.address(CLIENT), 80), timeout=20)

        def who() -> str:
            with suppress(OSError), connect() as connection:
                return answer(connection, b"".join(HALVES))
            return "nobody"

        until(lambda: {who() for _ in range(4)} == {"web1", "web2"}, partial(cluster.log, CLIENT), 120)
        with ThreadPoolExecutor() as pool:
            killed = pool.submit(engine.docker, "kill", "web1")
            while not killed.done():
                connect().close()  # a request that the container has already accepted would die with it
                time.sleep(1 / RATE)
            killed.result()
        assert {who() for _ in range(20)} == {"web2"}
        for node in range(2):
            cluster.signal(node, signal.SIGTERM)
            cluster.wait_ended(node, 120)
        engine.remove_all()
