"""How the Docker source follows an engine's events over minutes, with its default times."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf
from pathlib import Path
from typing import Any

import pytest
import trio

from pyminuteman.sources.base import SourceState
from pyminuteman.sources.docker import listening
from pyminuteman.sources.docker.source import DockerOptions, DockerSource
from pyminuteman.sources.docker.vips import Start
from pyminuteman.vips.model import VIP, Backend, BackendKey
from tests.sources.unix_server import collecting, serving
from tests.support.servers.http_double import Reply, Request
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import until_async

LABELS = {"minuteman.vip": "tcp://11.0.0.1:80"}


class Engine:
    """Running containers, each named by its published port. ``broken`` has the paths that fail."""

    source: DockerSource
    states: list[SourceState]

    def __init__(self) -> None:
        self.ports = {8001}
        self.refusing: set[int] = set()
        self.broken: set[str] = set()
        self.streams: list[trio.MemorySendChannel[bytes]] = []

    def weights(self) -> dict[int, int]:
        return {backend.port: backend.weight for vip in self.states[-1].vips for backend in vip.backends}

    async def tell(self, action: str, port: int, **attributes: str) -> None:
        event = {"Type": "container", "Action": action, "Actor": {"ID": str(port), "Attributes": attributes}, "time": 2e9}
        await self.streams[-1].send(json.dumps(event).encode() + b"\n")
        await trio.sleep(0.2)

    async def refuses(self, place: BackendKey) -> bool:
        return 8000 + int(place.address.rpartition(".")[2]) in self.refusing

    async def handle(self, request: Request, reply: Reply) -> None:
        path = request.path.removeprefix("/v1.41")
        answers: dict[str, Any] = {
            "/version": {"ApiVersion": "1.41"},
            "/info": {"LiveRestoreEnabled": True},
            "/networks": [{"Name": "bridge", "Id": "b", "Driver": "bridge"}],
            "/containers/json": [{"Id": str(port), "Labels": LABELS, "State": "running"} for port in self.ports],
        } | {f"/containers/{port}/json": _inspected(port) for port in self.ports}
        if path in self.broken:
            await reply.send(500)
        elif path == "/events":
            send, lines = trio.open_memory_channel[bytes](inf)
            self.streams.append(send)
            await reply.begin()
            async for line in lines:
                await reply.write(line)
            await reply.end()
        else:
            await reply.send(200 if path in answers else 404, json.dumps(answers.get(path)).encode())


def _inspected(port: int) -> dict[str, Any]:
    return {
        "Id": str(port),
        "State": {"Status": "running", "StartedAt": "2025-05-05T05:05:05Z"},
        "Config": {"Labels": LABELS},
        "HostConfig": {"NetworkMode": "bridge"},
        "NetworkSettings": {
            "Ports": {"80/tcp": [{"HostIp": "", "HostPort": str(port)}]},
            "Networks": {"bridge": {"NetworkID": "b", "IPAddress": f"172.17.0.{port - 8000}"}},
        },
    }


@asynccontextmanager
async def watching(directory: Path) -> AsyncIterator[Engine]:
    engine = Engine()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(listening, "_refuses", engine.refuses)  # the containers do not exist
        async with serving(engine.handle, directory) as server:
            engine.source = DockerSource(DockerOptions(http=server.http, hosts=("10.0.0.5",)))
            async with collecting(engine.source) as engine.states:
                await trio.sleep(1)
                assert (len(engine.states), engine.weights()) == (1, {8001: 1})
                yield engine


@on_virtual_clock
async def test_a_new_container_has_weight_0_until_it_listens_or_five_minutes_have_passed(tmp_path: Path) -> None:
    async with watching(tmp_path) as engine:
        engine.ports, engine.refusing = {8001, 8002}, {8001, 8002}
        await engine.tell("start", 8002)
        assert engine.weights() == {8001: 1, 8002: 0}
        engine.refusing = {8003}
        await trio.sleep(0.3)
        assert engine.weights() == {8001: 1, 8002: 1}
        engine.ports.add(8003)
        await engine.tell("start", 8003)
        await trio.sleep(295)
        assert engine.weights()[8003] == 0
        await until_async(lambda: engine.weights()[8003] == 1, seconds=10)


@on_virtual_clock
async def test_a_stopped_container_has_weight_0_at_once_and_goes_five_seconds_after_its_end(tmp_path: Path) -> None:
    async with watching(tmp_path) as engine:
        await engine.tell("kill", 8001, signal="15")
        assert engine.weights() == {8001: 0}
        engine.ports.clear()
        await engine.tell("die", 8001)
        await trio.sleep(4)
        assert engine.weights() == {8001: 0}
        await until_async(lambda: not engine.weights(), seconds=2)


@on_virtual_clock
async def test_a_container_that_outlives_its_signal_gets_its_weight_back(tmp_path: Path) -> None:
    async with watching(tmp_path) as engine:
        await engine.tell("kill", 8001, signal="15")
        await trio.sleep(19)
        assert engine.weights() == {8001: 0}
        await until_async(lambda: engine.weights() == {8001: 1}, seconds=2)


@on_virtual_clock
async def test_a_failed_inspection_keeps_the_container_blocks_no_other_and_is_retried(tmp_path: Path) -> None:
    async with watching(tmp_path) as engine:
        engine.broken, engine.ports = {"/containers/8001/json"}, {8001, 8002}
        await engine.tell("health_status: healthy", 8001)
        await engine.tell("start", 8002)
        await trio.sleep(30)
        assert engine.weights() == {8001: 1, 8002: 1}
        assert 5 <= engine.source.status.failures <= 6
        assert len(engine.states[-1].problems) == 1
        engine.broken.clear()
        await until_async(lambda: not engine.source.status.failures and not engine.states[-1].problems)


@on_virtual_clock
async def test_while_the_engine_is_down_its_containers_stay_and_their_ports_are_forwarded(tmp_path: Path) -> None:
    async with watching(tmp_path) as engine:
        engine.broken.add("/version")
        engine.streams[-1].close()
        await trio.sleep(30)
        assert (engine.weights(), [vip.key.port for vip in engine.states[-1].own_ports]) == ({8001: 1}, [8001])
        assert engine.source.status.failures
        engine.broken, engine.ports = set(), {8002}
        await until_async(lambda: engine.weights() == {8002: 1}, seconds=2)
        assert (engine.states[-1].own_ports, engine.source.status.failures) == ((), 0)


@on_virtual_clock
async def test_a_stream_is_reopened_after_five_silent_minutes_which_finds_missed_changes(tmp_path: Path) -> None:
    async with watching(tmp_path) as engine:
        engine.ports = {8002}
        await trio.sleep(200)
        await engine.tell("exec_start: true", 8001)
        await trio.sleep(295)
        assert (len(engine.streams), engine.weights()) == (1, {8001: 1})
        await until_async(lambda: engine.weights() == {8002: 1}, seconds=10)
        assert engine.source.status.counters["failures"] == 0


@on_virtual_clock
async def test_an_engine_that_fails_inspections_as_it_stops_is_read_again_within_three_seconds(tmp_path: Path) -> None:
    async with watching(tmp_path) as engine:
        engine.broken = {"/containers/8001/json"}
        for _ in range(8):
            await engine.tell("stop", 8001)
        engine.broken, engine.ports = {"/version"}, {8002}
        await engine.streams[-1].aclose()
        await trio.sleep(1)
        failures = engine.source.status.counters["failures"]
        await trio.sleep(10)
        assert engine.source.status.counters["failures"] - failures <= 10, "it is asked at most once a second"
        engine.broken = set()
        await until_async(lambda: engine.weights() == {8002: 1}, seconds=3)


@on_virtual_clock
async def test_an_engine_that_answers_and_cannot_be_read_is_asked_less_and_less_often(tmp_path: Path) -> None:
    async with watching(tmp_path) as engine:
        engine.broken = {"/containers/json"}
        await engine.streams[-1].aclose()
        await trio.sleep(120)
        assert len(engine.streams) < 12


@pytest.mark.parametrize(
    ("has_ipv6", "answers", "refuses"),
    [
        pytest.param(False, {"172.17.0.2": True, "fd00::5": False}, True, id="the proxy accepts for it"),
        pytest.param(False, {"172.17.0.2": False}, False, id="it listens behind the proxy"),
        pytest.param(True, {"172.17.0.2": True, "fd17::2": True}, True, id="it refuses both"),
        pytest.param(True, {"172.17.0.2": True, "fd17::2": None}, True, id="its bridge is new"),
        pytest.param(True, {"172.17.0.2": True, "fd17::2": False}, False, id="it listens only on IPv6"),
    ],
)
@on_virtual_clock
async def test_an_ipv6_backend_waits_until_its_container_listens(has_ipv6, answers, refuses, monkeypatch) -> None:
    async def answer(place: BackendKey) -> bool | None:
        return answers[place.address]

    monkeypatch.setattr(listening, "_refuses", answer)
    backend = Backend("fd00::5", 8001, local=BackendKey("fd17::2", 80) if has_ipv6 else None, container_address="172.17.0.2")
    probes, starts = listening.Listening(is_here=True), {("fd00::5", 8001): Start(1.0, BackendKey("172.17.0.2", 80))}
    await probes.refusing([], {})
    assert bool(await probes.refusing([VIP.tcp("fd01::1", 80, [backend])], starts)) == refuses


@pytest.mark.trio
@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
async def test_the_probe_tells_a_closed_port_from_an_open_one(address: str) -> None:
    with trio.socket.socket(BackendKey(address, 1).family) as server:
        try:
            await server.bind((address, 0))
        except OSError:
            pytest.skip(f"this host does not have the address {address}")
        place = BackendKey(address, server.getsockname()[1])
        assert await listening._refuses(place)
        server.listen()
        assert not await listening._refuses(place)
