"""Asks the edited VIPs on every way that must work."""

import time
from collections.abc import Mapping
from contextlib import ExitStack, closing
from typing import Final

from tests.soak.hosts.flow import Flow
from tests.soak.hosts.layout import Way
from tests.soak.hosts.network import Network

_TURNS: Final = 10
_TURN_SECONDS: Final = 0.1


def wrong_answers(network: Network, backends: Mapping[Way, set[str]]) -> list[str]:
    """A line for each way on which none of its backends answers."""
    with ExitStack() as stack:
        flows = [stack.enter_context(closing(Flow(network.socket_for(way), way, 0))) for way in backends]
        for _ in range(_TURNS):
            waiting = [flow for flow in flows if not flow.backend]
            if not waiting:
                break
            time.sleep(_TURN_SECONDS)
            for flow in waiting:
                flow.take_turn(0)
    wrong = [flow for flow in flows if flow.backend not in backends[flow.way]]
    return [f"the answer {flow.way} is {flow.backend or flow.error or 'missing'}" for flow in wrong]
