"""A VIP with a quick check, and waits that run out of time."""

import pytest
import trio

from pyminuteman import VIP, HealthCheck, VIPSettings
from pyminuteman.node import NotDrained, NotReady
from tests.support.node.one_vip import ONE, TWO

FIRST, SECOND = str(ONE.key), str(TWO.key)
QUICK = {"health": {"interval_seconds": 0.05}}
HTTP = HealthCheck("http", path="/health")


def web(check, *backends):
    return [VIP.tcp("198.18.0.1", 80, backends, VIPSettings(check=check))]


async def times_out(wait, words, **target):
    """The wait never succeeds, and sooner or later gives this reason."""
    with trio.fail_after(60):
        while True:
            with pytest.raises((NotReady, NotDrained)) as caught:
                await wait(**target, timeout_seconds=0.3)
            if words in str(caught.value):
                return
