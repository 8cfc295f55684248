"""Which address a host name of a backend or an agent gets, and for how long."""

from __future__ import annotations

import socket
from typing import Any

import pytest
import trio

from pyminuteman.sources.address_cache import HostAddresses
from pyminuteman.sources.host_names import REFRESH_SECONDS, HostNames
from tests.support.virtual_time import on_virtual_clock


@pytest.fixture
def records(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The addresses that the resolver gives for every name."""
    addresses: list[str] = []

    def resolve(_host: object, port: object, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0) -> list[Any]:  # noqa: A002
        del family
        if not addresses or flags & socket.AI_NUMERICHOST:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(socket.AF_INET6 if ":" in one else socket.AF_INET, type, proto, "", (one, port or 0)) for one in addresses]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    return addresses


@on_virtual_clock
async def test_an_agent_gets_its_lowest_address_and_keeps_it_while_lookups_fail(records: list[str]) -> None:
    hosts = HostAddresses()
    for wait, answer, address in (
        (0, [], None),
        (9, ["10.0.0.7"], None),
        (2, ["fd00::1", "10.0.0.10", "10.0.0.9"], "10.0.0.9"),
        (59, ["10.0.0.7"], "10.0.0.9"),
        (2, [], "10.0.0.9"),
        (11, ["10.0.0.7"], "10.0.0.7"),
    ):
        await trio.sleep(wait)
        records[:] = answer
        assert (await hosts.look_up(["agent.invalid"])).get("agent.invalid") == address


@on_virtual_clock
async def test_a_backend_keeps_its_address_until_the_name_no_longer_has_it(records: list[str]) -> None:
    names = HostNames()
    records[:] = ["fd00::1", "10.0.0.5"]
    await names.want(["db.invalid"])
    for answer, address in ((["10.0.0.1", "10.0.0.5"], "10.0.0.5"), ([], "10.0.0.5"), (["10.0.0.1"], "10.0.0.1")):
        records[:] = answer
        with trio.move_on_after(REFRESH_SECONDS + 1) as waiting:
            await names.changed()
        assert (names.address("db.invalid"), waiting.cancelled_caught) == (address, address == "10.0.0.5")
    await names.want([])
    assert names.address("db.invalid") is None
