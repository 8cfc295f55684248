"""A DNS server on real sockets."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.dns_server.responder import DEFAULT_ZONE, Responder
from pyminuteman.dns_server.server import DNSServer, ServerLimits
from pyminuteman.ipvs.service import Protocol
from pyminuteman.vips.table.desired import NameRecord
from tests.support.waiting import PATIENCE_SECONDS

FOO = f"foo.marathon.{DEFAULT_ZONE}"
NAMES = {
    "foo.marathon": NameRecord(("11.0.0.35", "fd01:c::35"), ((Protocol.TCP, 80),)),
    "many.ports": NameRecord(("11.0.0.9",), tuple((Protocol.TCP, port) for port in range(1, 101))),
}
HERE = Endpoint("127.0.0.1", 0)
SECONDS = PATIENCE_SECONDS
"""No test waits longer."""


@asynccontextmanager
async def serving(*endpoints: Endpoint, limits: ServerLimits | None = None) -> AsyncIterator[DNSServer]:
    responder = Responder()
    responder.publish(NAMES)
    server = DNSServer(responder, endpoints or [HERE], limits)
    with trio.fail_after(3 * SECONDS):
        async with trio.open_nursery() as nursery:
            assert await nursery.start(server.run) == server.endpoints
            yield server
            nursery.cancel_scope.cancel()
