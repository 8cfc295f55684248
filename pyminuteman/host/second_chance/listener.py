"""The sockets on which the packet filter reports connections (``net/netfilter/nfnetlink_{queue,log}.c``).

A refusal is *queued*: the kernel holds the packet until we let it pass or drop it. A repeated SYN is only *logged*, so that we
never delay it. Our own nudges pass through the queue too (:mod:`~pyminuteman.host.second_chance.carriers`).

Samples and half-open checks are logged to sockets of their own, so that they cannot crowd refusals out.
"""

import socket
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from errno import ENOBUFS
from typing import Final, NamedTuple

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.kernel_calls import nfnetlink
from pyminuteman.host.kernel_calls.conntrack import open_netfilter
from pyminuteman.host.kernel_calls.netlink import ACKNOWLEDGE, DATAGRAM_MAX_BYTES, ask, attribute, messages
from pyminuteman.host.kernel_calls.nfnetlink import LOG, QUEUE
from pyminuteman.host.second_chance.carriers import Carriers
from pyminuteman.host.second_chance.packets import COPY_BYTES, Attempt, Segment, attempt_of, is_icmp, segment_of
from pyminuteman.host.second_chance.rules import SLOTS, STEP, check_group, queue_number, sample_group

QUEUED_MAX: Final = 512
"""Further refusals pass at once. This also limits how many clients a frozen process can delay."""
_BUFFER_BYTES: Final = 1 << 20
_SO_RCVBUFFORCE: Final = 33
_BATCH: Final = 64
_SAMPLES_MAX: Final = 4096
_BIND: Final = 1
_COPY_PACKET: Final = COPY_BYTES.to_bytes(4) + bytes((2,))
_FAIL_OPEN: Final = (1).to_bytes(4)
_QUEUE_VERDICT, _QUEUE_CONFIG, _LOG_CONFIG = QUEUE | 1, QUEUE | 2, LOG | 1
_PACKET_HEADER, _VERDICT_HEADER, _QUEUED_PAYLOAD, _LOGGED_PAYLOAD = 1, 2, 10, 9
_HOOK, _LOCAL_OUT = slice(2, 3), b"\3"
"""In ``nfulnl_msg_packet_hdr``: NF_INET_LOCAL_OUT."""
# The attributes are, in order: command, what to copy, and how many packets make a batch.
_LOG: Final = attribute(1, bytes((_BIND,))) + attribute(2, _COPY_PACKET + bytes(1)) + attribute(5, (1).to_bytes(4))
# Command, what to copy, length of the queue, mask of flags, flags.
_QUEUE: Final = (
    attribute(1, bytes((_BIND, 0, 0, 0)))
    + attribute(2, _COPY_PACKET)
    + attribute(3, QUEUED_MAX.to_bytes(4))
    + attribute(4, _FAIL_OPEN)
    + attribute(5, _FAIL_OPEN)
)
_MODULES: Final = "modprobe -a nfnetlink_queue nfnetlink_log"


class Failure(NamedTuple):
    """A reported packet.

    ``packet`` is the id of a refusal that waits for its verdict. It is None for a repeated SYN, and for an ICMP error of IPVS.
    """

    attempt: Attempt | None
    packet: bytes | None = None
    is_icmp: bool = False


class SampleReader:
    """Reads the packets of one log group. Opening blocks; the methods do not.

    Attributes:
        overflows: How often the socket's buffer was full, so that samples were lost.
    """

    def __init__(self, netns: str | None, group: int) -> None:
        self.overflows = 0
        self._socket = _bound(netns, group, [(_LOG_CONFIG, _LOG)])

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def receive(self) -> list[Segment]:
        """All samples that are waiting. The rules' rate limits and the socket's buffer bound their number."""
        reports, overflows = _receive(self._socket, _SAMPLES_MAX)
        self.overflows += overflows
        found = (nfnetlink.attributes_of_message(payload) for kind, payload in reports if kind == LOG)
        segments = (
            segment_of(attributes.get(_LOGGED_PAYLOAD, b""), is_own=attributes.get(_PACKET_HEADER, b"")[_HOOK] == _LOCAL_OUT)
            for attributes in found
        )
        return [segment for segment in segments if segment is not None]


class Listener:
    """Listens on the first of ``slots`` that no other process has. Opening blocks; the methods do not.

    Attributes:
        overflows: How often the socket's buffer was full, so that reports were lost.
        carriers: Sends nudges, which leave with the next :meth:`receive`.
        samples: Reads the samples of the same slot.
        checks: Reads the resets that end a balancer's half-open checks.

    Raises:
        HostSetupError: The kernel lacks a module, or all slots are taken.
    """

    def __init__(self, netns: str | None = None, slots: Iterable[int] = SLOTS) -> None:
        self.overflows = 0
        for slot in slots:
            try:
                with ExitStack() as undo:
                    self._socket = _bound(netns, queue_number(slot), [(_LOG_CONFIG, _LOG), (_QUEUE_CONFIG, _QUEUE)])
                    undo.callback(self._socket.close)
                    self.samples = SampleReader(netns, sample_group(slot))
                    undo.callback(self.samples.close)
                    self.checks = SampleReader(netns, check_group(slot))
                    undo.pop_all()
            except PermissionError:  # also the kernel's answer if another process has this number
                continue
            except OSError as error:
                raise HostSetupError(STEP, f"the kernel cannot report failing connections: {error}", _MODULES) from error
            self.slot = slot
            self.carriers = Carriers(queue_number(slot), netns)
            return
        numbers = f"{queue_number(SLOTS[0])} to {queue_number(SLOTS[-1])}"
        hint = "it needs CAP_NET_ADMIN, and a queue number that no other program uses"
        raise HostSetupError(STEP, f"none of the netfilter queues {numbers} may be used", hint)

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        """Stop listening. From then on the rules let everything pass."""
        self._socket.close()
        self.samples.close()
        self.checks.close()

    def receive(self) -> list[Failure]:
        """The reports that are waiting, up to a limit."""
        reports, overflows = _receive(self._socket, _BATCH)
        self.overflows += overflows
        failures = [_failure(kind, payload) for kind, payload in reports if kind in {QUEUE, LOG}]
        return [failure for failure in failures if not self._replace_carrier(failure)]

    def decide(self, packet: bytes, *, passes: bool) -> None:
        """Let a refusal pass to the client, or drop it."""
        self._send_verdict(packet, passes=passes)

    def _replace_carrier(self, failure: Failure) -> bool:
        """Turn a carrier into its nudge; return whether the packet was one."""
        if failure.attempt is None or failure.packet is None:
            return False
        nudge = self.carriers.replacement(failure.attempt)
        if nudge is None:
            return False
        self._send_verdict(failure.packet, passes=True, more=attribute(_QUEUED_PAYLOAD, nudge))
        return True

    def _send_verdict(self, packet: bytes, *, passes: bool, more: bytes = b"") -> None:
        verdict = attribute(_VERDICT_HEADER, int(passes).to_bytes(4) + packet) + more  # NF_DROP is 0, NF_ACCEPT 1
        with suppress(OSError):  # without a verdict the client repeats its SYN, and the next refusal passes
            self._socket.send(nfnetlink.request(_QUEUE_VERDICT, verdict, number=queue_number(self.slot)))


def _failure(kind: int, payload: bytes) -> Failure:
    found = nfnetlink.attributes_of_message(payload)
    if kind == LOG:
        logged = found.get(_LOGGED_PAYLOAD, b"")
        return Failure(attempt_of(logged), None, is_icmp(logged))
    content = found.get(_QUEUED_PAYLOAD, b"")
    return Failure(attempt_of(content), found[_PACKET_HEADER][:4], is_icmp(content))


def _receive(netfilter: socket.socket, datagrams_max: int) -> tuple[list[tuple[int, bytes]], int]:
    """The messages that are waiting, and how often the buffer has overflowed."""
    reports: list[tuple[int, bytes]] = []
    overflows = 0
    for _ in range(datagrams_max):
        try:
            reports += messages(netfilter.recv(DATAGRAM_MAX_BYTES))
        except BlockingIOError:
            break
        except OSError as error:
            if error.errno != ENOBUFS:
                raise
            overflows += 1
    return reports, overflows


def _bound(netns: str | None, number: int, requests: Iterable[tuple[int, bytes]]) -> socket.socket:
    netfilter = open_netfilter(netns)
    try:
        with suppress(PermissionError):  # in a user namespace; the default buffer holds fewer reports
            netfilter.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        for kind, body in requests:
            ask(netfilter, nfnetlink.request(kind, body, flags=ACKNOWLEDGE, number=number))
    except OSError:
        netfilter.close()
        raise
    netfilter.setblocking(False)
    return netfilter
