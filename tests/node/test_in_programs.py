"""A node and a membership can be explored and mocked, refuse a forked child, and name the remedy for a mistake."""

from __future__ import annotations

import errno
import inspect
import pydoc
import subprocess
import sys
from unittest.mock import Mock, create_autospec

import pytest

from pyminuteman.membership import BlockingMembership, HostNotReady, Membership, open_membership, state_directory
from pyminuteman.node import BlockingNode, Node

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


@pytest.mark.heavy
@pytest.mark.slow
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
