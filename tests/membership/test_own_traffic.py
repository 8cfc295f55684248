"""A program's own packets cannot crowd out heartbeats or their answers."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.membership.codec import pack, unpack
from pyminuteman.membership.driver.wire import Payload
from pyminuteman.membership.messages import (
    Heartbeat,
    IndirectProbe,
    Message,
    Multicast,
    MulticastAnnounce,
    MulticastRequest,
    PacketId,
    Peer,
    Probe,
    ProbeReply,
    RecordRequest,
    Unicast,
)
from pyminuteman.membership.security.keyring import PlainRing
from tests.membership.pulses import Setting
from tests.support.host_namespaces import own_namespace
from tests.support.messages import node_id
from tests.support.tools import tool

PACKET = PacketId(node_id(0), 7, 1)
SENDER = Peer(node_id(0), 7, Endpoint("192.0.2.1", 7000))
DEAD = [Endpoint(f"192.0.2.{number}", 7000) for number in range(10, 18)]


pytestmark = [pytest.mark.concurrent, pytest.mark.usefixtures("no_watchdog")]


@pytest.fixture
def no_watchdog(monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests are the loop, and take no events for a long time."""
    monkeypatch.setattr("pyminuteman.membership.driver.pulse.SILENCE_SECONDS", 3600.0)


@pytest.fixture
def lan() -> Iterator[Setting]:
    """A pulse on an Ethernet where nobody answers ARP. The kernel keeps asking for an hour, so the send buffer never drains."""
    commands = """
        link add wire type veth peer name plug
        address add 192.0.2.1/24 dev wire
        link set wire up
        link set plug up
        ntable change name arp_cache dev wire retrans 1200000
    """
    with own_namespace(), ExitStack() as stack:
        subprocess.run([tool("ip", "iproute2"), "-batch", "-"], input=commands.strip(), text=True, check=True)
        yield Setting(stack, lambda: PlainRing(cluster="test"), bind=Endpoint("192.0.2.1", 0))


def payload_of(message: Message, sender: Peer | None) -> bytes:
    (payload,), _ = pack([message], sender, limit=1100)
    return payload


@pytest.mark.parametrize("sender", [SENDER, None], ids=["named", "unnamed"])
@pytest.mark.parametrize(
    "packet",
    [
        Unicast("jobs", bytes(700)),
        Multicast(PACKET, "jobs", 5, bytes(700), None),
        MulticastAnnounce((PACKET,)),
        MulticastRequest((PACKET,)),
    ],
    ids=lambda packet: type(packet).__name__,
)
def test_packets_to_dead_hosts_leave_room_for_the_protocol(lan: Setting, packet: Message, sender: Peer | None) -> None:
    for endpoint in DEAD * 200:
        lan.pulse.send(payload_of(packet, sender), endpoint)
    counters = lan.pulse.counters
    assert counters.datagrams_sent > 0
    assert counters.unsent == {"ENOBUFS": len(DEAD) * 200 - counters.datagrams_sent}

    other = lan.neighbour()
    other.hear_next(Heartbeat)
    other.say(Probe(3))
    assert other.hear_next(ProbeReply) == ProbeReply(3)
    lan.pulse.send(payload_of(RecordRequest((node_id(5),)), sender), other.me.endpoint)
    other.hear_next(RecordRequest)
    assert lan.pulse.counters.unsent.keys() == {"ENOBUFS"}


def test_packets_go_again_when_the_buffer_has_drained(lan: Setting) -> None:
    payload = payload_of(Unicast("jobs", bytes(700)), SENDER)
    for endpoint in DEAD * 200:
        lan.pulse.send(payload, endpoint)
    subprocess.run([tool("ip", "iproute2"), "neighbour", "flush", "dev", "wire"], check=True)
    other = lan.neighbour(watched=False)
    lan.pulse.send(payload, other.me.endpoint)
    assert other.hear_next(Unicast).topic == "jobs"


@pytest.mark.parametrize(("size", "count"), [(1, 8500), (1000, 4500)], ids=["many", "large"])
def test_unread_packets_leave_room_for_what_the_loop_must_answer(
    monkeypatch: pytest.MonkeyPatch, size: int, count: int
) -> None:
    monkeypatch.setattr("pyminuteman.membership.driver.pulse.SILENCE_SECONDS", 3600.0)  # however long the sending takes
    with ExitStack() as stack:
        setting = Setting(stack, lambda: PlainRing(cluster="test"))
        other = setting.neighbour(watched=False)
        for number in range(count):
            other.say(Unicast("jobs", bytes(size)))
            if number % 50 == 0:
                other.has_been_heard()  # so that the socket's buffer loses none
        questions = [IndirectProbe(number, node_id(5)) for number in range(30)]
        for question in questions:
            other.say(question)
        other.has_been_heard()
        taken = [unpack(event.plain).messages[0] for event in iter(setting.pulse.take, None) if isinstance(event, Payload)]
        assert taken[-len(questions) :] == questions
        assert setting.pulse.metrics()["payloads_unread_total"] == count + len(questions) - len(taken) > 0
