"""A host that is its own only contact, as after ``minuteman init``, waits for other members only if there may be some."""

import socket

import pytest
import trio

from pyminuteman import Destination, IPVSTable, Scope, Service, open_node
from pyminuteman.membership import Membership
from pyminuteman.node.node import parts_of
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio


async def test_it_waits_only_if_it_remembers_a_member_or_may_have_lost_its_state(tmp_path, monkeypatch):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as free:
        free.bind(("127.0.0.1", 0))
        own = f"127.0.0.1:{free.getsockname()[1]}"
    kernel, waits = FakeKernel(), []

    async def wait_joined(membership, *_):
        waits.append(membership.me.name)
        await trio.lowlevel.checkpoint()

    def first_host(name, directory):
        return open_node(name=name, bind=own, contacts=[own], kernel=kernel, state_directory=tmp_path / directory)

    monkeypatch.setattr(Membership, "wait_joined", wait_joined)
    monkeypatch.setattr("pyminuteman.node.parts.composition.ALONE_SECONDS", 0.0)
    async with first_host("new", "state"):
        pass
    with IPVSTable(scope=Scope.everything(), backend=kernel) as table:
        table.set_service(Service.tcp("192.0.2.1", 80), [Destination("10.0.0.5", 80)])
    async with first_host("lost", "other"):
        pass
    for path in (tmp_path / "other").glob("store.db*"):
        path.unlink()
    async with first_host("lost its store", "other"):
        pass
    async with (
        first_host("restarted", "state") as node,
        open_node(name="b", bind="127.0.0.1:0", contacts=[own], kernel=FakeKernel()),
    ):
        await until_async(parts_of(node).runner.membership.members, "they have met")
    async with first_host("remembers", "state"):
        pass
    assert waits == ["lost", "lost its store", "b", "remembers"]
