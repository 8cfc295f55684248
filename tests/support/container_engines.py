"""Container engines for tests: a double of the API, and a real dockerd. Both do the same when asked the same.

The double does what the documentation of the Docker Engine API (1.41) says of ``/version``, ``/networks``, ``/containers`` and
``/events``, and ``docker events`` of the order in which events come: a stop is ``kill`` with the signal, ``die``, ``stop``.
"""

import json
import signal
import time
from collections import deque
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

import trio

from pyminuteman._util.nurseries import open_background
from tests.support.servers.docker_engine import Dockerd
from tests.support.servers.http_double import Fault, HttpDouble, Reply, Request

_TERM: Final = "15"


class Engine(Protocol):
    """What tests ask of an engine. A container runs a web server at port 80, and does not end before it is killed."""

    socket: Path

    async def run(
        self, name: str, labels: Mapping[str, str], *, port: int = 0, has_health: bool = False, network: str = "bridge"
    ) -> None:
        """Start a new container, whose port 80 is at that port of the host; 0 does not publish it."""

    async def stop(self, name: str, seconds: int) -> None:
        """Tell it to end, kill it after so many seconds, and return then."""

    async def be(self, name: str, *, healthy: bool) -> None:
        """Have its health check say so from now on."""

    async def do(self, verb: str, *words: str) -> None:
        """``docker VERB NAME``, with ``start``, ``pause``, ``unpause``, ``rm``; or ``kill --signal HUP NAME``."""

    async def go_away(self) -> None:
        """End the engine. Its containers stay."""

    async def come_back(self) -> None:
        """Begin it anew."""


class EngineDouble:
    """An engine that is none.

    Attributes:
        version: What ``/version`` answers.
        faults: What goes wrong with the next answers, by what their path ends with.
        keeps_containers: Whether they run on when it ends (``live-restore``).
        security: Its ``SecurityOptions``.
        networks: Their drivers, by name.
        requests: Paths that were asked for.
        listeners: Streams of events that are open.
    """

    def __init__(self, socket: Path) -> None:
        self.socket = socket
        self.version: object = {"ApiVersion": "1.41", "MinAPIVersion": "1.12"}
        self.faults: dict[str, deque[Fault]] = {}
        self.keeps_containers = True
        self.security: list[str] = []
        self.networks = {"bridge": "bridge", "host": "host"}
        self.requests: list[str] = []
        self.listeners: set[trio.MemorySendChannel[bytes | None]] = set()
        self._containers: dict[str, dict[str, Any]] = {}
        self._serving: trio.CancelScope | None = None
        self._nursery: trio.Nursery | None = None

    # -- what it is asked for --

    async def run(
        self, name: str, labels: Mapping[str, str], *, port: int = 0, has_health: bool = False, network: str = "bridge"
    ) -> None:
        published = {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": str(port)}]} if port else {}  # noqa: S104
        address = f"172.17.0.{len(self._containers) + 2}" if network != "host" else ""
        self._containers[name] = {
            "Id": f"{name}-id",
            "Name": f"/{name}",
            "State": {"Status": "created", "StartedAt": "0001-01-01T00:00:00Z"} | ({"Health": {}} if has_health else {}),
            "Config": {"Labels": dict(labels), "StopSignal": None},
            "HostConfig": {"NetworkMode": network},
            "NetworkSettings": {
                "Ports": published,
                "Networks": {network: {"NetworkID": f"{network}-id", "IPAddress": address}},
            },
        }
        self._tell(name, "create")
        self._begin(name)

    async def stop(self, name: str, seconds: int) -> None:
        self._tell(name, "kill", signal=_TERM)
        await trio.sleep(seconds / 10)
        self._tell(name, "kill", signal="9")
        self._state(name)["Status"] = "exited"
        self._tell(name, "die", exitCode="137")
        self._tell(name, "stop")

    async def be(self, name: str, *, healthy: bool) -> None:
        status = "healthy" if healthy else "unhealthy"
        self._state(name)["Health"] = {"Status": status}
        self._tell(name, f"health_status: {status}")

    async def do(self, verb: str, *words: str) -> None:
        name = words[-1]
        if verb == "start":
            self._begin(name)
        elif verb == "kill":
            self._tell(name, "kill", signal=str(int(signal.Signals[f"SIG{words[1]}"])))
        elif verb == "rm":
            self._tell(name, "destroy", last=True)
        else:
            self._state(name)["Status"] = {"pause": "paused", "unpause": "running"}[verb]
            self._tell(name, verb)

    async def go_away(self) -> None:
        assert self._serving is not None
        self._serving.cancel()
        self.socket.unlink()

    async def come_back(self) -> None:
        assert self._nursery is not None
        await self._nursery.start(self._serve)

    def _state(self, name: str) -> dict[str, Any]:
        state: dict[str, Any] = self._containers[name]["State"]
        return state

    def _begin(self, name: str) -> None:
        state = self._state(name)
        state |= {"Status": "running", "StartedAt": datetime.now(UTC).isoformat().replace("+00:00", "Z")}
        if "Health" in state:
            state["Health"] = {"Status": "starting"}
        self._tell(name, "start")

    def _tell(self, name: str, action: str, *, last: bool = False, **attributes: str) -> None:
        container = self._containers.pop(name) if last else self._containers[name]
        about = {"name": name, **container["Config"]["Labels"], **attributes}
        event = {
            "Type": "container",
            "Action": action,
            "Actor": {"ID": container["Id"], "Attributes": about},
            "timeNano": time.time_ns(),
        }
        self.tell_bytes(json.dumps(event).encode() + b"\n")

    def tell_bytes(self, data: bytes | None) -> None:
        """Bytes as they are to those who listen; None ends their streams."""
        for listener in self.listeners:
            listener.send_nowait(data)

    # -- HTTP --

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[EngineDouble]:
        async with open_background() as nursery:
            self._nursery = nursery
            await self.come_back()
            yield self

    async def _serve(self, task_status: trio.TaskStatus[None]) -> None:
        with trio.socket.socket(trio.socket.AF_UNIX, trio.socket.SOCK_STREAM) as listener, trio.CancelScope() as self._serving:
            await listener.bind(str(self.socket))
            listener.listen()
            async with trio.open_nursery() as nursery:
                task_status.started()
                while True:
                    connection, _ = await listener.accept()
                    nursery.start_soon(HttpDouble(self._answer, 0).serve, trio.SocketStream(connection))

    async def _answer(self, request: Request, reply: Reply) -> None:
        self.requests.append(request.target)
        faults = next((faults for end, faults in self.faults.items() if faults and request.path.endswith(end)), None)
        fault = faults.popleft() if faults else Fault()
        if fault.hang:
            await trio.sleep_forever()
        place = request.path.removeprefix("/v1.41")
        if fault.status:
            await reply.send(fault.status, fault.body)
        elif request.path == "/version":
            await self._json(reply, self.version, fault)
        elif place == request.path:
            await reply.send(400, b'{"message": "client version is not supported"}')
        elif place == "/events":
            await self._stream(reply)
        elif place == "/info":
            await self._json(reply, {"LiveRestoreEnabled": self.keeps_containers, "SecurityOptions": self.security}, fault)
        elif place == "/networks":
            await self._json(
                reply, [{"Name": name, "Id": f"{name}-id", "Driver": driver} for name, driver in self.networks.items()], fault
            )
        elif place == "/containers/json":
            keys = {
                "State": lambda container: container["State"]["Status"],
                "Names": lambda container: [container["Name"]],
                "Id": lambda container: container["Id"],
            }
            rows = [
                {key: get(container) for key, get in keys.items()} | {"Labels": container["Config"]["Labels"]}
                for container in self._containers.values()
            ]
            await self._json(reply, rows, fault)
        else:
            found = self._containers.get(place.removeprefix("/containers/").removesuffix("-id/json"))
            if found is None:
                await reply.send(404, b'{"message": "No such container"}')
            else:
                await self._json(reply, found, fault)

    @staticmethod
    async def _json(reply: Reply, document: object, fault: Fault) -> None:
        await reply.send(200, json.dumps(document).encode(), {"content-type": "application/json"}, fault)

    async def _stream(self, reply: Reply) -> None:
        await reply.begin(200, {"content-type": "application/json"})
        send, receive = trio.open_memory_channel[bytes | None](1000)
        self.listeners.add(send)
        try:
            while (data := await receive.receive()) is not None:
                await reply.write(data)
            await reply.end()
        finally:
            self.listeners.discard(send)


class RealEngine:
    """A real dockerd, for tests that run a loop."""

    def __init__(self, dockerd: Dockerd) -> None:
        self.socket = dockerd.socket
        self.dockerd = dockerd

    async def run(
        self, name: str, labels: Mapping[str, str], *, port: int = 0, has_health: bool = False, network: str = "bridge"
    ) -> None:
        options = ["--network", network, *(["-p", f"{port}:80"] if port else [])]
        if has_health:  # within the start period a failure decides nothing before the first success
            options += ["--health-cmd", "test -e /healthy", "--health-start-period", "60s"]
            options += ["--health-interval", "300ms", "--health-retries", "1"]
        await trio.to_thread.run_sync(partial(self.dockerd.run, name, labels, *options))

    async def stop(self, name: str, seconds: int) -> None:
        await self.do("stop", "-t", str(seconds), name)

    async def be(self, name: str, *, healthy: bool) -> None:
        await self.do("exec", name, "/bin/sh", "-c", "> /healthy" if healthy else "rm /healthy")

    async def do(self, verb: str, *words: str) -> None:
        await trio.to_thread.run_sync(partial(self.dockerd.docker, verb, *words))

    async def go_away(self) -> None:
        await trio.to_thread.run_sync(self.dockerd.end)

    async def come_back(self) -> None:
        await trio.to_thread.run_sync(self.dockerd.launch)
