"""Real-time priority: what is said about it, and that a flood cannot hold a core with it."""

import errno
import os
import resource
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from pyminuteman.membership import open_membership
from pyminuteman.membership.driver import priority
from pyminuteman.membership.driver.priority import be_realtime, reason_of, take_realtime_priority
from pyminuteman.membership.messages import Probe, ProbeReply
from tests.conftest import ROOT
from tests.membership.pulses import Setting
from tests.support.flooded_pulse import flood, has_returned, start
from tests.support.tools import needs, root, tool
from tests.support.waiting import until


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    if not (answer := be_realtime()).granted:
        pytest.skip(answer.reason)
    with ExitStack() as opened:
        yield opened


@pytest.mark.concurrent
def test_a_flood_is_served_at_normal_priority_and_real_time_priority_returns(stack: ExitStack) -> None:
    setting, thread = start(stack)
    assert os.sched_getscheduler(thread) == os.SCHED_FIFO
    assert setting.pulse.metrics()["pulse_demotions_total"] == 0
    for floods in (1, 2):
        flood(setting, thread)
        until(lambda floods=floods: setting.pulse.metrics()["pulse_demotions_total"] >= floods)
        assert setting.pulse.priority.granted
        until(lambda: has_returned(setting, thread), "real-time priority returns")
        assert os.sched_getparam(thread).sched_priority == priority.REALTIME_PRIORITY
    other = setting.neighbour(watched=False)
    other.say(Probe(8))
    assert other.hear_next(ProbeReply) == ProbeReply(8)


@pytest.mark.concurrent
def test_inherited_real_time_priority_is_limited_too(stack: ExitStack) -> None:
    def start_from_realtime_thread() -> tuple[Setting, int]:
        assert take_realtime_priority(2, hand_on=True).granted
        return start(stack, realtime=False)

    with ThreadPoolExecutor(1) as executor:
        setting, thread = executor.submit(start_from_realtime_thread).result()
    assert os.sched_getscheduler(thread) == os.SCHED_FIFO
    flood(setting, thread)
    until(lambda: has_returned(setting, thread), "real-time priority returns")
    assert os.sched_getparam(thread).sched_priority == 2


@pytest.mark.concurrent
@needs(root())  # else there is nothing to give up
@pytest.mark.usefixtures("stack")
def test_priority_that_cannot_be_taken_back_is_no_longer_granted() -> None:
    program = """
import os, resource
from contextlib import ExitStack
from tests.support.flooded_pulse import flood, has_returned, start
from tests.support.waiting import until

with ExitStack() as stack:
    setting, thread = start(stack)
    assert setting.pulse.priority.granted
    resource.setrlimit(resource.RLIMIT_RTPRIO, (0, 0))
    os.seteuid(65534)
    flood(setting, thread)
    until(lambda: not has_returned(setting, thread) and not setting.pulse.priority.granted)
    print(setting.pulse.priority.reason)
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False, timeout=180)
    assert done.stdout.startswith("not permitted: it takes CAP_SYS_NICE"), done.stderr


@pytest.mark.trio
async def test_priority_that_was_not_requested_is_not_granted() -> None:
    async with open_membership(name="modest", bind="127.0.0.1:0", realtime=False) as membership:
        assert not membership.priority.granted
        assert membership.priority.reason.startswith("not requested")


@pytest.mark.parametrize(
    ("capable", "limit", "blames_cgroup"),
    [(False, 0, False), (False, 9, False), (False, 10, True), (False, resource.RLIM_INFINITY, True), (True, 0, True)],
)
def test_a_refusal_asks_only_for_what_is_missing(
    monkeypatch: pytest.MonkeyPatch, capable: bool, limit: int, blames_cgroup: bool
) -> None:
    monkeypatch.setattr(priority, "_has_sys_nice", lambda: capable)
    monkeypatch.setattr(priority.resource, "getrlimit", lambda _: (limit, limit))
    reason = reason_of(errno.EPERM)
    assert reason.startswith("not permitted")
    assert ("CONFIG_RT_GROUP_SCHED" in reason) == blames_cgroup
    assert ("it takes CAP_SYS_NICE" in reason) != blames_cgroup


def test_a_refusal_is_explained_without_loading_a_module() -> None:
    """A program that has changed its user may be unable to read Python's own files."""
    program = """
import errno, resource, sys
from pyminuteman.membership.driver.priority import reason_of

resource.setrlimit(resource.RLIMIT_RTPRIO, (0, 0))
sys.meta_path.clear()
print(reason_of(errno.EPERM))
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.stdout.startswith("not permitted"), done.stderr


@pytest.mark.concurrent
@needs(root())
def test_the_capability_counts_only_in_the_initial_user_namespace() -> None:
    program = """
import errno, resource
from pyminuteman.membership.driver.priority import reason_of

resource.setrlimit(resource.RLIMIT_RTPRIO, (0, 0))
print(reason_of(errno.EPERM))
"""
    unshare = [tool("unshare", "util-linux"), "--user", "--map-root-user"]
    if subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("user namespaces are not allowed")
    done = subprocess.run([*unshare, sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert "it takes CAP_SYS_NICE" in done.stdout


def test_root_is_not_told_to_get_a_capability_that_it_has() -> None:
    if not be_realtime().granted:
        pytest.skip("this process lacks the right")
    assert "CONFIG_RT_GROUP_SCHED" in reason_of(errno.EPERM)
