"""A node and a membership can be explored and mocked, refuse a forked child, and name the remedy for a mistake."""

import asyncio
import errno
import inspect
import math
import pydoc
import queue
import subprocess
import sys
from unittest.mock import Mock, create_autospec

import pytest

from pyminuteman import VIP, Backend, open_node
from pyminuteman.errors import NoTrioLoop
from pyminuteman.membership import BlockingMembership, HostNotReady, Membership, Stream, open_membership
from pyminuteman.membership.driver import state_directory
from pyminuteman.node import BlockingNode, Node
from pyminuteman.testing.fake_kernel import FakeKernel

FORKING = """
import asyncio, os, trio
from pyminuteman import open_node
from pyminuteman.membership import LocalProtocolError, open_membership
from pyminuteman.node import NotNow
from pyminuteman.testing.fake_kernel import FakeKernel

def refused(kind, *calls):
    for call in calls:
        if not (pid := os.fork()):
            try:
                result = call()
                if asyncio.iscoroutine(result):
                    result.send(None)
            except kind as error:
                os._exit("before a fork" not in str(error))
            finally:
                os._exit(1)
        assert os.waitpid(pid, 0)[1] == 0, call

def check(node, member):
    refused(NotNow, node.status, node.events, lambda: node.endpoint)
    refused(LocalProtocolError, member.members, member.leave, member.notifications, lambda: member.reachable)
    assert member.members() == {}

async def main():
    async with open_node(kernel=FakeKernel()) as node, open_membership(name="a", bind="127.0.0.1:0") as member:
        check(node, member)

trio.run(main)
asyncio.run(main())
with open_node(kernel=FakeKernel()) as node, open_membership(name="a", bind="127.0.0.1:0") as member, node.events() as events:
    check(node, member)
    refused(NotNow, lambda: next(events))
    if not os.fork():
        with open_membership(name="worker", bind="127.0.0.1:0") as own:
            assert own.members() == {}
        raise SystemExit
    assert os.wait()[1] == 0
"""


@pytest.mark.concurrent
def test_a_forked_child_gets_errors_and_can_open_its_own_membership():
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", FORKING], capture_output=True, text=True, check=False, timeout=120
    )
    assert (done.stderr, done.returncode) == ("", 0)


@pytest.mark.parametrize(("blocking", "original"), [(BlockingNode, Node), (BlockingMembership, Membership)])
def test_help_shows_every_method_and_property(blocking, original):
    text = pydoc.render_doc(blocking, renderer=pydoc.plaintext)
    for name in {name for name in vars(original) if not name.startswith("_")} - {"start", "end", "store"}:
        ours, theirs = getattr(blocking, name), getattr(original, name)
        assert theirs.__doc__.splitlines()[0] in text
        if inspect.isfunction(theirs):
            assert inspect.signature(ours).parameters == inspect.signature(theirs).parameters


def test_a_mock_blocks_and_checks_its_arguments():
    node = create_autospec(BlockingNode, instance=True, spec_set=True)
    node.leave_at_end = True
    node.set_vips.return_value = None
    assert node.set_vips([], timeout_seconds=1) is None
    with pytest.raises(TypeError):
        node.set_vips([], timeout=1)


def test_a_tag_that_is_no_text_is_named():
    with (
        pytest.raises(TypeError, match=r"tags\['port'\].*str\("),
        open_membership(name="a", bind="127.0.0.1:0", tags={"port": 1}),
    ):
        pytest.fail("it has opened")


def test_a_forbidden_state_directory_suggests_root(tmp_path, monkeypatch):
    monkeypatch.setattr(state_directory, "_lock_of", Mock(side_effect=PermissionError(errno.EACCES, "Permission denied")))
    with pytest.raises(HostNotReady, match="Run as root, or choose a state directory"):
        state_directory.StateDirectory(tmp_path)


def test_a_node_takes_a_vip_as_vip_and_explains_the_other_class_of_that_name():
    web = VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.5", 8080)])
    with open_node(kernel=FakeKernel()) as node:
        node.set_vips([web])
        node.wait_ready("10.0.0.5:8080", vip=web)
        node.set_weight("10.0.0.5:8080", 7, vip=web)
        node.drain(backend="10.0.0.5:8080", vip=web)
        assert len(node.drains()) == 1
        with pytest.raises(TypeError, match=r"vips\(\) returns is another class"):
            node.set_vips(node.vips())


def test_events_can_be_read_without_waiting_or_with_a_timeout():
    with open_node(kernel=FakeKernel()) as node:
        node.set_vips([VIP.tcp("198.18.0.1", 80)])
        with node.events(since=0) as events:
            assert isinstance(events, Stream)
            assert events.receive(timeout_seconds=0).id == 1
            with pytest.raises(queue.Empty):
                list(iter(events.receive_nowait, None))
        with pytest.raises(EOFError):
            events.receive_nowait()


def test_a_read_times_out_with_and_without_asyncio():
    async def main():
        async with open_membership(name="a", bind="127.0.0.1:0", leave_at_end=False) as member:
            await member.subscribe("work").receive(timeout_seconds=0.01)

    with pytest.raises(TimeoutError):
        asyncio.run(main())
    with open_membership(name="a", bind="127.0.0.1:0", leave_at_end=False) as member, member.subscribe("work") as packets:
        for seconds, error in [
            (0, TimeoutError),
            (0.01, TimeoutError),
            (-1, ValueError),
            (math.nan, ValueError),
            ("1", TypeError),
        ]:
            with pytest.raises(error, match="timeout_seconds"):
                packets.receive(timeout_seconds=seconds)


def test_async_with_under_another_event_loop_names_the_remedy():
    opening = open_membership(name="a", bind="127.0.0.1:0", leave_at_end=False)
    with pytest.raises(NoTrioLoop, match=r"Twisted.*plain 'with'"):
        opening.__aenter__().send(None)
    with opening as member:
        assert member.members() == {}


@pytest.mark.parametrize("is_thread_green", [False, True])
def test_a_monkey_patch_is_named_with_its_remedy(is_thread_green, monkeypatch):
    with monkeypatch.context() as patch:
        if is_thread_green:
            patch.setattr("threading.get_ident", lambda: 1)
        else:
            patch.delattr("select.epoll")
        with pytest.raises(NoTrioLoop, match=r"gevent.*eventlet.*DaemonClient"), open_node(kernel=FakeKernel()):
            pytest.fail("it has opened")
