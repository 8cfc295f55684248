"""A DNS server that forwards other names, as a container's only one does."""

from contextlib import asynccontextmanager
from functools import partial

import dns.message
import dns.query
import dns.rcode
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.dns_server.forwarder import Forwarder
from pyminuteman.dns_server.responder import Responder, ZoneConfig
from pyminuteman.dns_server.server import DNSServer
from pyminuteman.vips.table.desired import NameRecord
from tests.support.dns.serving import serving
from tests.support.waiting import PATIENCE_SECONDS

CONTAINER = "127.0.0.7"


async def ask(server, name, *, at=None, source=CONTAINER, tcp=False):
    """dnspython drops an answer from another address than the one asked, as all resolvers do."""
    place, query = server.endpoints[0], dns.message.make_query(name, "A")
    send = dns.query.tcp if tcp else dns.query.udp
    answer = await trio.to_thread.run_sync(
        partial(send, query, at or place.address, timeout=3 * PATIENCE_SECONDS, port=place.port, source=source)
    )
    return [str(record) for rrset in answer.answer for record in rrset] or dns.rcode.to_text(answer.rcode())


@asynccontextmanager
async def forwarding(tmp_path, *resolvers):
    """A server whose host has these resolvers.

    The one at 127.0.0.9 knows www.shop.example, and nothing listens at the others.
    """
    outside = Responder(ZoneConfig(zone="example"))
    outside.publish({"www.shop": NameRecord(("192.0.2.80",))})
    (tmp_path / "resolv.conf").write_text(
        "# by DHCP\nsearch lan\n" + "".join(f"nameserver {resolver}\n" for resolver in resolvers)
    )
    async with serving() as server, trio.open_nursery() as nursery:
        (upstream,) = await nursery.start(DNSServer(outside, [Endpoint("127.0.0.9", 0)]).run)
        server.forwarder = Forwarder(tmp_path / "resolv.conf", upstream.port, timeout_seconds=PATIENCE_SECONDS)
        yield server
        nursery.cancel_scope.cancel()
