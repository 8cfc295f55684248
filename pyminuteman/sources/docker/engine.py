"""The requests to a container engine, and what it has said of its version and its networks."""

from collections.abc import Mapping, Sequence
from typing import Any, Final
from urllib.parse import quote

import trio

from pyminuteman.addresses import WILDCARDS
from pyminuteman.http_client import HttpClient, HttpError
from pyminuteman.sources.base import SourceError, parse_json
from pyminuteman.sources.docker.containers import (
    Container,
    bridge_subnets,
    common_version,
    is_podman,
    network_drivers,
    read_container,
    with_gateway_bridge,
)

ANSWER_MAX_BYTES: Final = 64 << 20
"""A list of 10,000 containers takes a fifth of this."""
_GATEWAY_BRIDGE: Final = "docker_gwbridge"
_NOT_FOUND: Final = 404
_TIMEOUTS_PER_RESPONSE: Final = 6.0
"""Deadline of a whole response, as a multiple of the timeout."""


class Engine:
    """An engine during one session. Every call may raise MinutemanError."""

    def __init__(self, client: HttpClient, counters: dict[str, int]) -> None:
        self.prefix = ""
        self.is_podman = False
        self.drivers: dict[str, str] = {}
        self.subnets = bridge_subnets([])
        self._client = client
        self._counters = counters

    async def read_version(self) -> None:
        version = await self._json("/version")
        self.prefix, self.is_podman = f"/v{common_version(version)}", is_podman(version)

    async def info(self) -> Any:
        return await self._json(f"{self.prefix}/info")

    async def listed(self) -> Any:
        return await self._json(f"{self.prefix}/containers/json", {"all": "true"})

    async def read_networks(self) -> None:
        answer = await self._json(f"{self.prefix}/networks")
        self.drivers, self.subnets = network_drivers(answer), bridge_subnets(answer)

    async def container(self, container_id: str, hosts: Sequence[str], *, is_listed: bool) -> Container | None:
        """None if it has gone, or asks for no VIP. ``is_listed``: whether the first list has been read completely."""
        self._counters["looks"] += 1
        try:
            container = read_container(await self.description(container_id))
        except HttpError as error:
            if error.status == _NOT_FOUND:
                return None
            raise
        if container is None:
            return None
        used = {place.network for place in container.places if place.addresses}
        bound = {binding.address for bindings in container.ports.values() for binding in bindings} - {
            "",
            *WILDCARDS,
            *hosts,
        }
        # A network may have been created or removed since the list, and a port may be published on its gateway.
        if used - self.drivers.keys() or (bound and is_listed):
            await self.read_networks()
            self.drivers = dict.fromkeys(used, "") | self.drivers
        drivers = {self.drivers.get(network) for network in used}
        if "overlay" in drivers and "bridge" not in drivers:
            if _GATEWAY_BRIDGE not in self.drivers:  # it is made for the first container that needs it
                await self.read_networks()
            if _GATEWAY_BRIDGE in self.drivers:
                return with_gateway_bridge(container, await self._json(f"{self.prefix}/networks/{_GATEWAY_BRIDGE}"))
        return container

    async def description(self, container_id: str) -> object:
        return await self._json(f"{self.prefix}/containers/{quote(container_id, safe='')}/json")

    async def _json(self, path: str, query: Mapping[str, str] | None = None) -> Any:
        wait = _TIMEOUTS_PER_RESPONSE * self._client.options.timeout_seconds
        body = bytearray()
        with trio.move_on_after(wait) as scope:
            async with self._client.stream("GET", path, query=query) as response:
                async for chunk in response.chunks():
                    body += chunk
                    if len(body) > ANSWER_MAX_BYTES:
                        self._counters["too_large"] += 1
                        raise SourceError(f"{path}: the answer has more than {ANSWER_MAX_BYTES} bytes")
        if scope.cancelled_caught:
            raise SourceError(f"{path}: no complete answer within {wait:g} s")
        return await parse_json(bytes(body), path)
