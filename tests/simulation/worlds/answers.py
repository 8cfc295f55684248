"""Lets the simulated machines answer the product's checks and probes, in place of sockets and programs."""

import pytest
import trio

from pyminuteman.controller.backends.probes.gateway_check import GatewayCheck
from pyminuteman.controller.backends.watchers.signs_of_life import SignOfLife
from pyminuteman.health.checks import CheckFailed, CommandCheck, ConnectionRefused, HTTPCheck, TCPCheck, _CommandFailed
from pyminuteman.health.results import Result
from pyminuteman.health.running import attempts
from pyminuteman.vips.model import BackendKey
from tests.simulation.worlds.daemon import ADDRESS
from tests.simulation.worlds.machines import Machines


class _Answers:
    def __init__(self, machines: Machines) -> None:
        self._machines = machines

    async def _dial(self, address: str, port: int, *, is_http: bool = False) -> Result:
        reply = self._machines.dial(ADDRESS.get(), BackendKey(address, port), is_http=is_http)
        await trio.sleep(reply.seconds)
        return reply.result

    async def tcp(self, check: TCPCheck) -> None:
        if await self._dial(check.address, check.port) is Result.REFUSED and not check.refusal_passes:
            raise ConnectionRefused("Connection refused")

    async def http(self, check: HTTPCheck) -> None:
        result = await self._dial(check.address, check.port, is_http=True)
        if result is Result.REFUSED:
            raise ConnectionRefused("Connection refused")
        if result is Result.FAILED:
            raise CheckFailed("answered 503")
        status = self._machines.status(ADDRESS.get(), BackendKey(check.address, check.port))
        check.passes(b"HTTP/1.1 %d \r\n\r\n" % status, has_ended=True)

    async def command(self, check: CommandCheck) -> None:
        """It asks the server that its arguments name, and does not tell why it fails."""
        _, address, port = check.command
        if await self._dial(address, int(port), is_http=True) is not Result.PASSED:
            raise _CommandFailed("exited with status 1")

    async def any_answer(self, check: GatewayCheck | SignOfLife) -> None:
        await self._dial(check.address, getattr(check, "port", 0))


def answer_checks(machines: Machines, patch: pytest.MonkeyPatch) -> None:
    answers = _Answers(machines)
    runs = {TCPCheck: answers.tcp, HTTPCheck: answers.http, CommandCheck: answers.command}
    runs |= dict.fromkeys((GatewayCheck, SignOfLife), answers.any_answer)
    for kind, run in runs.items():
        patch.setattr(kind, "run", lambda check, run=run: run(check))
    patch.setattr(attempts, "full_table", lambda seconds: machines.full_table(ADDRESS.get(), seconds))
