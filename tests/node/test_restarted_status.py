"""What the status says just after a restart."""

import pytest

from pyminuteman import VIP, Backend, HealthCheck, VIPSettings, open_node
from pyminuteman.node.node import parts_of
from pyminuteman.testing.fake_kernel import FakeKernel

HANGS = HealthCheck("exec", command=["/bin/sleep", "60"], timeout_seconds=60, interval_seconds=60)
WEB = VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.5", 8080)], VIPSettings(check=HANGS))
WELL = "All is well: 1 VIP, 1 node"


@pytest.mark.trio
@pytest.mark.parametrize(
    ("is_daemon", "after_restart"), [(False, WELL), (True, "Starting: waiting for the first health checks of 1 backend")]
)
async def test_only_a_restarted_daemon_waits_for_its_first_checks(tmp_path, is_daemon, after_restart):
    kernel = FakeKernel(real_checks=True)
    for expected in (WELL, after_restart):
        async with open_node(kernel=kernel, state_directory=tmp_path) as node:
            parts_of(node).status.doubts_unchecked = is_daemon
            await node.set_vips([WEB])
            status = await node.status()
            assert (status.state, status.summary.text) == ("running", expected)
