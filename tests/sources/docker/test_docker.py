"""VIPs of containers: one suite, for a double of the engine's API and for a real dockerd.

Some tests ask for what only a double can do.
"""

import errno
import socket
import subprocess
from collections import deque
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

from pyminuteman.errors import ConfigurationError
from pyminuteman.http_client import HttpOptions
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.docker import engine as engine_module
from pyminuteman.sources.docker import hosts as hosts_module
from pyminuteman.sources.docker import listening, session
from pyminuteman.sources.docker import source as module
from pyminuteman.sources.docker.source import DockerOptions, DockerSource
from pyminuteman.sources.options import parse_source
from tests.sources.support import SteadyClock, reading, record_failures, settled, steady_clock
from tests.support.container_engines import Engine, EngineDouble, RealEngine
from tests.support.servers.docker_engine import Dockerd, open_dockerd, why_no_dockerd
from tests.support.servers.http_double import Fault
from tests.support.waiting import PATIENCE_SECONDS, until_async

__all__ = ["steady_clock"]

VIP = {"minuteman.vip": "tcp://11.0.0.1:80"}
KEY = "tcp://11.0.0.1:80"


LONG = 180.0
"""Seconds, for a real engine on a busy machine."""


@pytest.fixture(scope="module")
def running_dockerd() -> Iterator[Dockerd]:
    reason = why_no_dockerd()
    if reason:
        pytest.skip(reason)
    with open_dockerd() as engine:
        yield engine


@pytest.fixture
def dockerd(running_dockerd: Dockerd) -> Iterator[RealEngine]:
    yield RealEngine(running_dockerd)
    running_dockerd.remove_all()


@pytest.fixture
async def double(tmp_path: Path) -> AsyncIterator[EngineDouble]:
    async with EngineDouble(tmp_path / "d.sock").serving() as engine:
        yield engine


@pytest.fixture(autouse=True)
def _soon_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "_LEAVING_SECONDS", 0.2)


@pytest.fixture(params=["double", pytest.param("dockerd", marks=pytest.mark.servers)])
def engine(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


def source_of(engine: Engine, **options: Any) -> DockerSource:
    http = HttpOptions(unix_socket=engine.socket, timeout_seconds=options.pop("timeout_seconds", PATIENCE_SECONDS))
    backoff = options.pop("backoff", Backoff(0.02, 0.2))
    options = {"hosts": ("10.0.0.5",), **options}
    return DockerSource(DockerOptions(http=http, **options), random=Random(1), backoff=backoff)  # noqa: S311


def shown(state: SourceState) -> dict[str, list[str]]:
    return {str(vip.key): [f"{backend.key}*{backend.weight}" for backend in vip.backends] for vip in state.vips}


async def comes(states: AsyncIterator[SourceState], expected: dict[str, list[str]]) -> SourceState:
    """Wait for that state; others may come before it."""
    return await settled(states, lambda state: shown(state) == expected, LONG)


# -- for both ----------------------------------------------------------------------------------------------------------


@pytest.mark.trio
async def test_containers_come_and_go(engine: Engine) -> None:
    await engine.run("web1", VIP, port=8081)
    source = source_of(engine)
    async with reading(source, LONG) as states:
        first = await comes(states, {KEY: ["10.0.0.5:8081*1"]})
        assert str(first.vips[0].backends[0].local).endswith(":80"), "on its host it is reached past the port mapping"
        await engine.run("web2", VIP | {"minuteman.weight": "3"}, port=8082)
        await engine.run("other", {}, port=8083)
        await comes(states, {KEY: ["10.0.0.5:8081*1", "10.0.0.5:8082*3"]})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(engine.stop, "web1", 2)
            await comes(states, {KEY: ["10.0.0.5:8081*0", "10.0.0.5:8082*3"]})
        await comes(states, {KEY: ["10.0.0.5:8082*3"]})
        await engine.stop("web2", 0)
        await comes(states, {KEY: []})
        await engine.do("start", "web1")
        await comes(states, {KEY: ["10.0.0.5:8081*1"]})
        await engine.stop("web1", 0)
        for name in ("web1", "web2", "other"):
            await engine.stop(name, 0)
            await engine.do("rm", name)
        await comes(states, {})
    assert (source.status.reason, source.status.counters["failures"]) == ("", 0)


@pytest.mark.trio
async def test_health_and_pause(engine: Engine) -> None:
    async with reading(source_of(engine), LONG) as states:
        await engine.run("web1", {"VIP_0": "web:80"}, port=8081, has_health=True)
        name = "tcp://web@docker:80"
        await comes(states, {name: ["10.0.0.5:8081*0"]})
        await engine.be("web1", healthy=True)
        await comes(states, {name: ["10.0.0.5:8081*1"]})
        await engine.be("web1", healthy=False)
        await comes(states, {name: ["10.0.0.5:8081*0"]})
        await engine.be("web1", healthy=True)
        await comes(states, {name: ["10.0.0.5:8081*1"]})
        await engine.do("pause", "web1")
        await comes(states, {name: ["10.0.0.5:8081*0"]})
        await engine.do("unpause", "web1")
        await comes(states, {name: ["10.0.0.5:8081*1"]})
        await engine.stop("web1", 0)
        await engine.do("rm", "web1")


@pytest.mark.trio
async def test_networks(engine: Engine) -> None:
    await engine.run("web1", VIP | {"minuteman.port": "80"}, network="host")
    await engine.run("web2", {"minuteman.vip": "tcp://11.0.0.2:80", "minuteman.port": "80"})
    async with reading(source_of(engine), LONG) as states:
        state = await comes(states, {KEY: ["10.0.0.5:80*1"]})
        assert [problem.where for problem in state.problems] == ["container web2: minuteman.port"]
    async with reading(source_of(engine, only_here=True), LONG) as states:
        state = await anext(states)
        assert state.problems == ()
        assert state.vips[1].backends[0].address.startswith("172.")
    for name in ("web1", "web2"):
        await engine.stop(name, 0)
        await engine.do("rm", name)


@pytest.mark.trio
async def test_an_engine_outage_keeps_the_last_state(engine: Engine) -> None:
    await engine.run("web1", VIP, port=8081)
    source = source_of(engine)
    async with reading(source, LONG) as states:
        before = await comes(states, {KEY: ["10.0.0.5:8081*1"]})
        await until_async(lambda: source._memory.has_live_restore)
        await engine.go_away()
        away = await anext(states)
        (own,) = away.own_ports
        assert replace(away, own_ports=()) == before
        assert (str(own.key), own.backends[0].key) == ("tcp://10.0.0.5:8081", before.vips[0].backends[0].local)
        await until_async(lambda: source.status.failures >= 1)
        await engine.come_back()
        assert await anext(states) == before, "the engine leads there again"
        assert source.status.counters["lists"] == 2
        await engine.stop("web1", 0)
        await comes(states, {KEY: []})
        await engine.do("rm", "web1")


@pytest.mark.trio
async def test_ports_are_not_forwarded_without_live_restore(double: EngineDouble) -> None:
    double.keeps_containers = False
    await double.run("web1", VIP, port=8081)
    source = source_of(double)
    async with reading(source, LONG) as states:
        before = await comes(states, {KEY: ["10.0.0.5:8081*1"]})
        await until_async(lambda: "/v1.41/info" in double.requests)
        await trio.sleep(0.1)  # for the answer
        await double.go_away()
        await until_async(lambda: source.status.failures >= 1)
        await double.come_back()
        await double.run("web2", VIP, port=8082)
        after = await anext(states)
        assert (before.own_ports, after.own_ports) == ((), ())


@pytest.mark.trio
async def test_an_engine_without_info_is_still_read(double: EngineDouble) -> None:
    double.faults["/info"] = deque([Fault(hang=True)])
    await double.run("web1", VIP, port=8081)
    async with reading(source_of(double), 10) as states:
        await comes(states, {KEY: ["10.0.0.5:8081*1"]})


@pytest.mark.trio
async def test_an_engine_that_was_stopped_stays_so(dockerd: RealEngine) -> None:
    source = source_of(dockerd)
    async with reading(source, LONG) as states:
        await comes(states, {})
        await dockerd.go_away()
        dockerd.dockerd.launch_on_demand()
        await trio.sleep(3)
        assert not dockerd.socket.with_suffix(".pid").exists(), "our question has started it"
        await dockerd.run("web1", VIP, port=8081)
        await comes(states, {KEY: ["10.0.0.5:8081*1"]})


@pytest.fixture
def lan(running_dockerd: Dockerd) -> Iterator[str]:
    """A network whose containers have addresses on an Ethernet segment of their host.

    For ipvlan see tests/examples/test_docker_example.py.
    """
    ip = [*running_dockerd.inside, "ip", "link"]
    subprocess.run([*ip, "add", "name", "lan0", "type", "bridge"], check=True)
    running_dockerd.docker("network", "create", "--driver=macvlan", "--subnet=10.9.0.0/24", "--opt=parent=lan0", "lan")
    yield "lan"
    running_dockerd.remove_all()
    running_dockerd.docker("network", "rm", "lan")
    subprocess.run([*ip, "delete", "lan0"], check=True)


@pytest.mark.trio
async def test_a_container_with_an_address_of_its_own_is_reached_there(dockerd: RealEngine, lan: str) -> None:
    await dockerd.run("web1", VIP | {"minuteman.port": "80"}, network=lan)
    async with reading(source_of(dockerd), LONG) as states:
        await comes(states, {KEY: ["10.9.0.2:80*1"]})


# -- for the double ----------------------------------------------------------------------------------------------------


@pytest.mark.trio
async def test_a_server_that_does_not_listen_yet_gets_no_connections(double: EngineDouble) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))  # nobody else has the port, and it refuses connections until there is a listen()
        port = server.getsockname()[1]
        labels = VIP | {"minuteman.port": str(port)}
        async with reading(source_of(double, hosts=("127.0.0.1",)), LONG) as states:
            await comes(states, {})
            await double.run("web1", labels, network="host")
            await comes(states, {KEY: [f"127.0.0.1:{port}*0"]})
            server.listen()
            await comes(states, {KEY: [f"127.0.0.1:{port}*1"]})
            server.close()
            await double.run("web2", VIP, port=8082)  # which cannot be asked; the first one is a matter for health checks now
            await comes(states, {KEY: ["127.0.0.1:8082*1", f"127.0.0.1:{port}*1"]})
            await double.stop("web1", 0)
            await double.do("start", "web1")
            await comes(states, {KEY: ["127.0.0.1:8082*1", f"127.0.0.1:{port}*0"]})


@pytest.mark.trio
async def test_containers_running_at_startup_are_not_probed(double: EngineDouble) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        port = server.getsockname()[1]
        await double.run("web1", VIP | {"minuteman.port": str(port)}, network="host")
        async with reading(source_of(double, hosts=("127.0.0.1",)), LONG) as states:
            assert shown(await anext(states)) == {KEY: [f"127.0.0.1:{port}*1"]}


@pytest.mark.trio
async def test_a_server_that_never_listens_is_given_to_health_checks(
    double: EngineDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listening, "_MAX_STARTUP_SECONDS", 0.5)
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        port = server.getsockname()[1]
        async with reading(source_of(double, hosts=("127.0.0.1",)), LONG) as states:
            await comes(states, {})
            await double.run("web1", VIP | {"minuteman.port": str(port)}, network="host")
            await comes(states, {KEY: [f"127.0.0.1:{port}*0"]})
            await comes(states, {KEY: [f"127.0.0.1:{port}*1"]})


@pytest.mark.trio
async def test_an_engine_that_is_back_is_noticed_soon(double: EngineDouble, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_RECONNECT_SECONDS", 0.1)
    await double.go_away()
    source = source_of(double, backoff=Backoff(1000, 1000))
    async with reading(source) as states:
        await until_async(lambda: source.status.failures >= 2)
        await double.come_back()
        await comes(states, {})


@pytest.mark.trio
async def test_a_new_source_tries_an_engine_whose_pid_file_is_gone(double: EngineDouble) -> None:
    pid_file = double.socket.with_suffix(".pid")
    pid_file.write_text("1")
    source = source_of(double)
    async with reading(source) as states:
        await comes(states, {})
        await double.go_away()
        pid_file.unlink()
        await until_async(lambda: source.status.failures == 1)
        await double.come_back()
        await trio.sleep(1)  # in which it would have tried fifty times
        assert source.status.counters["lists"] == 1
    async with reading(source):
        await until_async(lambda: source.status.counters["lists"] == 2)


@pytest.mark.trio
async def test_a_signal_other_than_stop_changes_nothing(double: EngineDouble) -> None:
    await double.run("web1", VIP, port=8081)
    source = source_of(double)
    async with reading(source) as states:
        await comes(states, {KEY: ["10.0.0.5:8081*1"]})
        await double.do("kill", "--signal", "HUP", "web1")
        await until_async(lambda: source.status.counters["events"] == 1)
        await double.do("kill", "--signal", "TERM", "web1")
        await comes(states, {KEY: ["10.0.0.5:8081*0"]})
        assert source.status.counters["states"] == 2


@pytest.mark.trio
async def test_a_container_that_outlives_its_signal_returns(double: EngineDouble, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyminuteman.sources.docker.containers._STOP_SECONDS", 0)
    monkeypatch.setattr(session, "_KILL_SECONDS", 0)
    await double.run("web1", VIP, port=8081)
    source = source_of(double)
    async with reading(source) as states:
        await comes(states, {KEY: ["10.0.0.5:8081*1"]})
        await double.do("kill", "--signal", "TERM", "web1")
        await until_async(lambda: source.status.counters["events"] == 1)
        await double.run("web2", VIP, port=8082)
        await comes(states, {KEY: ["10.0.0.5:8081*1", "10.0.0.5:8082*1"]})


@pytest.mark.trio
async def test_a_rootless_container_is_reached_at_its_published_port(double: EngineDouble) -> None:
    double.security = ["name=seccomp,profile=default", "name=rootless"]
    double.faults["/info"] = deque([Fault(status=500)])
    await double.run("web1", VIP, port=8081)
    async with reading(source_of(double), LONG) as states:
        await settled(states, lambda state: state.vips[0].backends[0].local is None, LONG)


@pytest.mark.trio
async def test_containers_follow_the_address_of_the_member(double: EngineDouble, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosts_module, "outward_addresses", lambda: ("203.0.113.5", "2001:db8::5"))
    monkeypatch.setattr(session, "_HOSTS_SECONDS", 0.1)
    await double.run("web1", {"minuteman.name": "web", "minuteman.port": "80"}, network="host")
    source, member = source_of(double, hosts=()), ["10.0.0.5"]
    source.member_addresses = lambda: member
    async with reading(source, LONG) as states:
        assert shown(await anext(states)) == {"tcp://web@docker:80": ["10.0.0.5:80*1"]}
        monkeypatch.setattr(listening, "_MAX_STARTUP_SECONDS", 0)  # nothing is sent to these addresses
        member[0] = "203.0.113.5"
        await comes(states, {"tcp://web@docker:80": ["[2001:db8::5]:80*1", "203.0.113.5:80*1"]})


@pytest.mark.trio
async def test_a_network_that_is_made_later_is_asked_for(double: EngineDouble) -> None:
    async with reading(source_of(double)) as states:
        assert (await anext(states)).vips == ()
        double.networks["lan"] = "macvlan"
        await double.run("web1", VIP | {"minuteman.port": "80"}, network="lan")
        await comes(states, {KEY: ["172.17.0.2:80*1"]})
        asked = double.requests.count("/v1.41/networks")
        await double.run("web2", VIP | {"minuteman.port": "80"}, network="lan")
        await comes(states, {KEY: ["172.17.0.2:80*1", "172.17.0.3:80*1"]})
        assert double.requests.count("/v1.41/networks") == asked == 2


@pytest.mark.trio
async def test_the_address_of_the_host_may_come_later(double: EngineDouble, monkeypatch: pytest.MonkeyPatch) -> None:
    found: tuple[str, ...] = ()

    async def hosts_of(_options: DockerOptions) -> tuple[str, ...]:
        return found

    monkeypatch.setattr(session, "hosts_of", hosts_of)
    monkeypatch.setattr(session, "_HOSTS_SECONDS", 0.1)
    await double.run("web1", VIP, port=8081)
    async with reading(source_of(double, hosts=())) as states:
        assert "agent=ADDRESS" in str((await anext(states)).problems[0])
        found = ("10.0.0.5",)
        await comes(states, {KEY: ["10.0.0.5:8081*1"]})


@pytest.mark.trio
async def test_containers_over_the_limit_are_reported(double: EngineDouble, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyminuteman.sources.docker.containers.CONTAINERS_MAX", 1)
    for name in ("web1", "web2"):
        await double.run(name, VIP, port=8081)
    source = source_of(double)
    async with reading(source) as states:
        assert "1 are left out" in str((await anext(states)).problems[0])
    assert source.status.counters["left_out"] == 1


@pytest.mark.trio
async def test_quiet_costs_nothing_and_after_long_silence_all_is_read_again(
    steady_clock: SteadyClock,
    double: EngineDouble,
) -> None:
    del steady_clock
    await double.run("web1", VIP, port=8081)
    source = source_of(double, silence_seconds=0.5)
    async with reading(source) as states:
        await comes(states, {KEY: ["10.0.0.5:8081*1"]})
        asked = len(double.requests)
        await trio.sleep(0.3)
        assert len(double.requests) == asked
        await until_async(lambda: source.status.counters["lists"] >= 2)
    assert (source.status.counters["failures"], source.status.counters["states"]) == (0, 1)


@pytest.mark.trio
async def test_a_container_that_cannot_be_looked_at_holds_up_no_others(steady_clock: SteadyClock, double: EngineDouble) -> None:
    del steady_clock
    await double.run("web1", VIP, port=8081)
    await double.run("web2", {"minuteman.vip": "tcp://11.0.0.2:80"}, port=8082)
    double.faults["/web2-id/json"] = deque([Fault(hang=True), Fault(status=500, body=b'{"message": "it is stuck"}')])
    source = source_of(double, timeout_seconds=0.3)
    async with reading(source) as states:
        state = await anext(states)
        assert shown(state) == {KEY: ["10.0.0.5:8081*1"]}
        assert [str(key) for key in state.unknown] == ["tcp://11.0.0.2:80"]
        assert source.status.failures > 0
        await comes(states, {KEY: ["10.0.0.5:8081*1"], "tcp://11.0.0.2:80": ["10.0.0.5:8082*1"]})
        await until_async(lambda: source.status.failures == 0)


@pytest.mark.parametrize(
    ("path", "fault", "said"),
    [
        ("/version", Fault(status=503, body=b"busy"), "answered 503: busy"),
        ("/version", Fault(hang=True), "ReadTimeout"),
        ("/events", Fault(hang=True), "the stream of events did not begin within 0.3 s"),
        ("/containers/json", Fault(cut_after=5), "containers/json: "),
        ("/containers/json", Fault(end_after=5), "the answer is not JSON"),
        ("/containers/json", Fault(piece=1, pause_seconds=0.1), "no complete answer within 1.8 s"),
        ("/networks", Fault(status=500), "answered 500"),
    ],
)
@pytest.mark.trio
async def test_engine_failures_are_reported_and_retried(
    steady_clock: SteadyClock,
    monkeypatch: pytest.MonkeyPatch,
    double: EngineDouble,
    *,
    path: str,
    fault: Fault,
    said: str,
) -> None:
    del steady_clock
    reasons = record_failures(monkeypatch)
    await double.run("web1", VIP, port=8081)
    double.faults[path] = deque([fault])
    source = source_of(double, timeout_seconds=0.3)
    async with reading(source) as states:
        await comes(states, {KEY: ["10.0.0.5:8081*1"]})
    assert said in "\n".join(reasons)


@pytest.mark.parametrize(
    ("name", "remedy"),
    [
        ("docker.sock", "the drop-in docker.conf"),
        ("podman.sock", '"Podman" in docs/sources/docker.md'),
        ("link.sock", '"Podman" in docs/sources/docker.md'),
    ],
)
@pytest.mark.trio
async def test_a_socket_that_may_not_be_opened_is_reported_with_the_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, remedy: str
) -> None:
    async def denied(_: object) -> None:  # no file mode stops root, who may be running this test
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(trio, "open_unix_socket", denied)
    (tmp_path / "link.sock").symlink_to("podman.sock")
    source = DockerSource(DockerOptions(http=HttpOptions(unix_socket=tmp_path / name)))
    async with reading(source):
        await until_async(lambda: source.status.failures > 0)
    assert f"this user may not open {tmp_path / name}" in source.status.reason
    assert remedy in source.status.reason


@pytest.mark.trio
async def test_answers_and_events_have_limits(double: EngineDouble, monkeypatch: pytest.MonkeyPatch) -> None:
    reasons = record_failures(monkeypatch)
    await double.run("web1", VIP, port=8081)
    source = source_of(double)
    async with reading(source) as states:
        await comes(states, {KEY: ["10.0.0.5:8081*1"]})
        with monkeypatch.context() as small:
            small.setattr(engine_module, "ANSWER_MAX_BYTES", 10)
            double.tell_bytes(b"x" * (session.EVENT_MAX_BYTES + 1))
            await until_async(lambda: "more than 10 bytes" in source.status.reason)
            assert source.status.counters["too_large"] >= 2
        await until_async(lambda: source.status.failures == 0)
        double.tell_bytes(b"{}\n")
        await until_async(lambda: any("contains a malformed event" in reason for reason in reasons))
        double.tell_bytes(None)
        await until_async(lambda: source.status.failures == 0)
    assert source.status.counters["states"] == 1


# -- as people write it ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("docker:", "docker:unix:/var/run/docker.sock"),
        ("docker:?agent=10.0.0.5,fd00::5&clients=here", "docker:unix:/var/run/docker.sock"),
        ("docker:unix:///run/podman/podman.sock", "docker:unix:/run/podman/podman.sock"),
        ("docker:/run/podman/podman.sock", "docker:unix:/run/podman/podman.sock"),
        ("docker:https://me:pw@host:2376?timeout=3", "docker:https://host:2376"),
    ],
)
def test_docker_specs_are_parsed(text: str, name: str) -> None:
    assert parse_source(text).name == name


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("docker:tcp://host:2375", "'tcp://host:2375' is neither unix:/PATH nor https://HOST:PORT"),
        ("docker:unix:d.sock", "'unix:d.sock' is neither unix:/PATH"),
        ("docker:?agent=me", "'me' is not an IP address"),
        ("docker:?agent=10.0.0.5,10.0.0.6", "'10.0.0.6' is not an IP address, or is a second address of the same family"),
        ("docker:?clients=all", "'all' is none of everywhere, here"),
        ("docker:https://host:2376?ca=/nowhere", "/nowhere: TLS"),
        ("docker:?socket=/x", "socket: write the socket's path after the kind, as in docker:unix:/var/run/docker.sock"),
    ],
)
def test_invalid_docker_specs_are_rejected(text: str, said: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        parse_source(text)
    assert said in str(caught.value)


@pytest.mark.trio
async def test_where_the_engines_host_is() -> None:
    remote = DockerOptions(url="https://127.0.0.1:2376", http=HttpOptions())
    assert await hosts_module.hosts_of(remote) == ("127.0.0.1",)
    assert all(not host.startswith("127.") for host in await hosts_module.hosts_of(DockerOptions()))
