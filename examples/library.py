"""The parts of the library in one program: a VIP goes from one member of a cluster to another, which balances it.

Both members are on this machine, and the table is a double in memory, so neither root nor a kernel with IPVS is needed. Type
checkers pass this file in their strictest mode.
"""

import socket
import tempfile
from ipaddress import ip_address, ip_network
from pathlib import Path

import trio

from pyminuteman import Destination, IPVSTable, Scope, Service
from pyminuteman.addresses import Endpoint
from pyminuteman.health.checks import CheckFailed, TCPCheck
from pyminuteman.kv import Store, open_store
from pyminuteman.membership import open_membership
from pyminuteman.sources.base import Source
from pyminuteman.sources.push import PushSource
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.model import VIP, Backend, VIPKey

LOOPBACK = ip_address("127.0.0.1")


async def publish(source: Source, store: Store) -> None:
    """Share the VIPs of a source with all nodes, whenever they change."""
    async with source.states() as states:
        async for state in states:
            await store.change_own(
                {str(vip.key): " ".join(str(backend.key) for backend in vip.backends).encode() for vip in state.vips}
            )


async def works(backend: Endpoint) -> bool:
    """Whether a backend takes connections."""
    try:
        with trio.fail_after(1):
            await TCPCheck(backend.address, backend.port).run()
    except (CheckFailed, trio.TooSlowError) as error:
        print(f"{backend} is left out: {error}")
        return False
    return True


async def balance(store: Store, table: IPVSTable) -> None:
    """Balance the first VIP that any node shares over those of its backends that work."""
    async with store.watch("tcp://") as changes:
        async for _ in changes:
            for key, _, value in store.entries("tcp://"):
                vip = Endpoint.parse(key.removeprefix("tcp://"))
                backends = [Endpoint.parse(text) for text in value.decode().split()]
                service = Service.tcp(vip.address, vip.port, scheduler="rr")
                report = table.set_service(service, [Destination(*backend) for backend in backends if await works(backend)])
                print(report.plan)
                return


async def main() -> None:
    """Run it."""
    scope = Scope.networks(ip_network("198.18.0.0/15"))
    with (
        IPVSTable(scope=scope, backend=FakeKernel()) as table,
        tempfile.TemporaryDirectory() as directory,
        socket.create_server((str(LOOPBACK), 0)) as server,
        socket.socket() as silent,
    ):
        silent.bind((str(LOOPBACK), 0))  # and does not listen
        async with (
            open_membership(name="web1", bind=Endpoint(LOOPBACK, 0)) as web1,
            open_membership(name="web2", bind=Endpoint(LOOPBACK, 0), contacts=[web1.me.endpoint]) as web2,
            open_store(web1) as sharing,
            open_store(web2, path=Path(directory, "store.db")) as following,
            trio.open_nursery() as nursery,
        ):
            backends = [Backend(LOOPBACK, sock.getsockname()[1]) for sock in (server, silent)]
            source = PushSource()
            source.push([VIP(VIPKey.tcp("198.18.0.1", 80), tuple(backends))])
            nursery.start_soon(publish, source, sharing)
            await balance(following, table)
            nursery.cancel_scope.cancel()
        for service in table:
            print(service.key, "goes to", *table[service])


if __name__ == "__main__":
    trio.run(main)
