"""What the C module of the pulse refuses as its Python twin does, at the edge of what it may be asked for."""

import socket
import time
from contextlib import closing

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.membership.codec import pack
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.driver.pulse import Pulse
from pyminuteman.membership.driver.transport import NetworkTransport
from pyminuteman.membership.driver.wire import Payload
from pyminuteman.membership.messages import Peer, Probe
from pyminuteman.membership.security.keyring import PlainRing
from tests.membership.support import make_node
from tests.support.host_namespaces import own_namespace
from tests.support.messages import node_id
from tests.support.waiting import PATIENCE_SECONDS


def test_a_ring_that_may_remember_no_sender_forgets_each_at_once() -> None:
    """Read under a sanitizer: the window that goes is the one just made."""
    theirs, ours = PlainRing(cluster="minuteman"), PlainRing(cluster="minuteman", senders_max=0)
    ours.native()
    for _ in range(3):
        assert ours.open(theirs.seal(b"hello")) is not None
    assert ours.counters["senders_forgotten"] == 3


@pytest.mark.parametrize(
    "place", ["127.0.0.1:0", "0.0.0.0:9", "224.0.0.1:9", "255.255.255.255:9", "[::1]:0", "[::]:9", "[ff02::1]:9"]
)
def test_a_sender_with_an_invalid_endpoint_gets_no_reply(place: str) -> None:
    """What he said is left to the loop, which refuses it. The network here leads nowhere, in case it is answered after all."""
    with own_namespace(), closing(NetworkTransport(Endpoint("127.0.0.1", 0))) as transport:
        node = make_node(0)
        with closing(Pulse(transport, PlainRing(cluster="test"), MembershipConfig(), node.me.id)) as pulse:
            pulse.follow(node, 0.0)
            (payload,), _ = pack([Probe(5)], Peer(node_id(1), 7, Endpoint.parse(place)), limit=1100)
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
                other.sendto(PlainRing(cluster="test").seal(payload), transport.bound)
            end = time.perf_counter() + PATIENCE_SECONDS
            while (event := pulse.take()) is None and time.perf_counter() < end:
                time.sleep(0.002)
            assert isinstance(event, Payload)
            assert event.plain == payload
            assert pulse.counters.unsent == {}
