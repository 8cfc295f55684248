"""The socket on which the packet filter reports failing connections (``net/netfilter/nfnetlink_{queue,log}.c``).

A refusal is *queued*: the kernel holds the packet until we let it pass or drop it. A repeated SYN is only *logged*, so that we
never delay it. Our own nudges pass through the queue too (:mod:`~pyminuteman.host.second_chance.carriers`).
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress
from errno import ENOBUFS
from typing import Final, NamedTuple

from pyminuteman.host import nfnetlink
from pyminuteman.host.conntrack import open_netfilter
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.netlink import ACKNOWLEDGE, DATAGRAM_MAX_BYTES, ask, attribute, messages
from pyminuteman.host.nfnetlink import LOG, QUEUE
from pyminuteman.host.second_chance.carriers import Carriers
from pyminuteman.host.second_chance.packets import COPY_BYTES, Attempt, attempt_of, is_icmp
from pyminuteman.host.second_chance.rules import SLOTS, STEP, queue_number

QUEUED_MAX: Final = 512
"""Further refusals pass at once. This also limits how many clients a frozen process can delay."""
_BUFFER_BYTES: Final = 1 << 20
_SO_RCVBUFFORCE: Final = 33
_BATCH: Final = 64
_BIND: Final = 1
_COPY_PACKET: Final = COPY_BYTES.to_bytes(4) + bytes((2,))
_FAIL_OPEN: Final = (1).to_bytes(4)
_QUEUE_VERDICT, _QUEUE_CONFIG, _LOG_CONFIG = QUEUE | 1, QUEUE | 2, LOG | 1
_PACKET_HEADER, _VERDICT_HEADER, _QUEUED_PAYLOAD, _LOGGED_PAYLOAD = 1, 2, 10, 9
_MODULES: Final = "modprobe -a nfnetlink_queue nfnetlink_log"


class Failure(NamedTuple):
    """A reported packet. ``packet`` is the id of a refusal that waits for its verdict; None for a repeated SYN."""

    attempt: Attempt | None
    packet: bytes | None = None
    is_icmp: bool = False


class Listener:
    """Listens on the first of ``slots`` that no other process has. Opening blocks; the methods do not.

    Attributes:
        overflows: How often the socket's buffer was full, so that reports were lost.
        carriers: Sends nudges, which leave with the next :meth:`receive`.

    Raises:
        HostSetupError: The kernel lacks a module, or all slots are taken.
    """

    def __init__(self, netns: str | None = None, slots: Iterable[int] = SLOTS) -> None:
        self.overflows = 0
        for slot in slots:
            try:
                self._socket = _bound(netns, queue_number(slot))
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

    def receive(self) -> list[Failure]:
        """The reports that are waiting, up to a limit."""
        failures: list[Failure] = []
        for _ in range(_BATCH):
            try:
                datagram = self._socket.recv(DATAGRAM_MAX_BYTES)
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno != ENOBUFS:
                    raise
                self.overflows += 1
                continue
            failures += [_failure(kind, payload) for kind, payload in messages(datagram) if kind in {QUEUE, LOG}]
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
        return Failure(attempt_of(found.get(_LOGGED_PAYLOAD, b"")))
    content = found.get(_QUEUED_PAYLOAD, b"")
    return Failure(attempt_of(content), found[_PACKET_HEADER][:4], is_icmp(content))


def _bound(netns: str | None, number: int) -> socket.socket:
    # The attributes are, in order: command, what to copy, and how many packets make a batch.
    log = attribute(1, bytes((_BIND,))) + attribute(2, _COPY_PACKET + bytes(1)) + attribute(5, (1).to_bytes(4))
    # Command, what to copy, length of the queue, mask of flags, flags.
    queue = attribute(1, bytes((_BIND, 0, 0, 0))) + attribute(2, _COPY_PACKET) + attribute(3, QUEUED_MAX.to_bytes(4))
    queue += attribute(4, _FAIL_OPEN) + attribute(5, _FAIL_OPEN)
    netfilter = open_netfilter(netns)
    try:
        with suppress(PermissionError):  # in a user namespace; the default buffer holds fewer reports
            netfilter.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        for kind, body in ((_LOG_CONFIG, log), (_QUEUE_CONFIG, queue)):
            ask(netfilter, nfnetlink.request(kind, body, flags=ACKNOWLEDGE, number=number))
    except OSError:
        netfilter.close()
        raise
    netfilter.setblocking(False)
    return netfilter
