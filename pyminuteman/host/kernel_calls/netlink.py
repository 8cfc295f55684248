"""Requests to the kernel by netlink(7), and the encoding of their messages and attributes. Calls block.

Headers are in the host's byte order. Callers that must not block use :func:`message` and :func:`messages` on a socket of their
own.
"""

import os
import socket
from collections.abc import Iterator, Sequence
from errno import EINTR
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman._system.forks import close_on_fork
from pyminuteman.host.kernel_calls.socket_filter import Program, attach_filter
from pyminuteman.host.netns.namespaces import in_namespace

ROUTE: Final = 0
NETFILTER: Final = 12
"""The protocols."""
ERROR: Final = 2
DONE: Final = 3
"""The types of the messages that end an answer."""
ACKNOWLEDGE: Final = 0x4
DUMP: Final = 0x300
REPLACE, EXCLUSIVE, CREATE, APPEND = 0x100, 0x200, 0x400, 0x800
"""Flags of a request."""
NESTED: Final = 0x8000
"""The flag in the type of an attribute that holds attributes."""
DATAGRAM_MAX_BYTES: Final = 65536
TIMEOUT_SECONDS: Final = 10.0
"""How long the kernel may take for each datagram of an answer."""
OWN_SEQUENCES: Final = 77 << 24
"""The sequence numbers of our changes begin here. The kernel's reports of a change repeat its number."""
_REQUEST: Final = 0x1
_DUMP_INTERRUPTED: Final = 0x10
_DUMP_TRIES: Final = 5
_WAITING_MAX: Final = 10_000
_BATCH: Final = 64
"""Even if all requests of a batch fail, the socket's buffer holds their errors."""
_HEADER: Final = Struct("=IHHII")
_ATTRIBUTE: Final = Struct("=HH")
_ERRNO: Final = Struct("=i")


class Request(NamedTuple):
    """A change that the kernel is asked for."""

    kind: int
    flags: int
    body: bytes


def request(kind: int, flags: int, body: bytes, *, protocol: int = ROUTE, netns: str | None = None) -> list[bytes]:
    """Send one request on a new socket, and return the payloads of the answer. For many requests, use :func:`ask`.

    Raises:
        OSError: The kernel refused, or did not answer in time.
        HostSetupError: The namespace cannot be entered.
    """
    with open_socket(protocol, netns) as kernel:
        return ask(kernel, message(kind, flags, body))


def open_socket(protocol: int = ROUTE, netns: str | None = None) -> socket.socket:
    """Open a socket with a time limit, in a network namespace.

    Raises:
        OSError: The kernel lacks the protocol.
        HostSetupError: The namespace cannot be entered.
    """
    kernel = in_namespace(netns, lambda: socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol))
    kernel.settimeout(TIMEOUT_SECONDS)
    return close_on_fork(kernel)


def ask(kernel: socket.socket, encoded: bytes) -> list[bytes]:
    """Like :func:`request`, with an open socket and the result of :func:`message`."""
    return list(answers(kernel, encoded))


def ask_for_one(kernel: socket.socket, encoded: bytes) -> bytes:
    """Like :func:`ask`, for a request without flags that gets one message. That saves waiting for an acknowledgement."""
    kernel.send(encoded)
    kind, payload = next(messages(kernel.recv(DATAGRAM_MAX_BYTES)))
    if kind == ERROR:
        raise OSError(errno_of(payload), os.strerror(errno_of(payload)))
    return payload


def answers(kernel: socket.socket, encoded: bytes) -> Iterator[bytes]:
    """Like :func:`ask`, for a dump that is too large to keep. Read it to its end before the socket is used again.

    The request needs :data:`DUMP` or :data:`ACKNOWLEDGE`, since otherwise the kernel does not say where its answer ends.
    """
    kernel.send(encoded)
    while True:
        for kind, payload in messages(kernel.recv(DATAGRAM_MAX_BYTES)):
            if kind not in {ERROR, DONE}:
                yield payload
            elif errno := errno_of(payload):
                raise OSError(errno, os.strerror(errno))
            else:
                return


def whole_dump(kernel: socket.socket, kind: int, body: bytes) -> list[bytes]:
    """The payloads of a dump. It is repeated if the kernel says that a change has made it skip or repeat some."""
    for _ in range(_DUMP_TRIES):
        kernel.send(message(kind, DUMP, body))
        payloads, is_whole = _read_dump(kernel)
        if is_whole:
            return payloads
    raise OSError(EINTR, os.strerror(EINTR))


def _read_dump(kernel: socket.socket) -> tuple[list[bytes], bool]:
    payloads: list[bytes] = []
    is_whole = True
    while True:
        for kind, flags, payload in _with_flags(kernel.recv(DATAGRAM_MAX_BYTES)):
            if flags & _DUMP_INTERRUPTED:
                is_whole = False
            if kind not in {ERROR, DONE}:
                payloads.append(payload)
            elif errno := errno_of(payload):
                raise OSError(errno, os.strerror(errno))
            else:
                return payloads, is_whole


def carry_out(kernel: socket.socket, requests: Sequence[Request]) -> dict[int, int]:
    """Send requests in batches. Return the error number of each that was refused, by its index.

    The kernel handles them in order, and reports every error unasked (netlink_rcv_skb). So only a batch's last one needs an
    answer.
    """
    errors: dict[int, int] = {}
    for first in range(0, len(requests), _BATCH):
        last = min(first + _BATCH, len(requests)) - 1
        batch = [message(*requests[index], sequence=OWN_SEQUENCES + index) for index in range(first, last)]
        kind, flags, body = requests[last]
        kernel.send(b"".join([*batch, message(kind, flags | ACKNOWLEDGE, body, sequence=OWN_SEQUENCES + last)]))
        answered = -1
        while answered != last:
            for _, payload in messages(kernel.recv(DATAGRAM_MAX_BYTES)):
                answered = _HEADER.unpack_from(payload, _ERRNO.size)[3] - OWN_SEQUENCES  # an answer quotes its request
                if errno := errno_of(payload):
                    errors[answered] = errno
    return errors


def message(kind: int, flags: int, body: bytes, *, sequence: int = 0) -> bytes:
    """Encode a request."""
    return _HEADER.pack(_HEADER.size + len(body), kind, _REQUEST | flags, sequence, 0) + body


def messages(datagram: bytes) -> Iterator[tuple[int, bytes]]:
    """The type and payload of each message in a datagram."""
    return ((kind, payload) for kind, _, payload in _with_flags(datagram))


def _with_flags(datagram: bytes) -> Iterator[tuple[int, int, bytes]]:
    at = 0
    while at + _HEADER.size <= len(datagram):
        size, kind, flags, _, _ = _HEADER.unpack_from(datagram, at)
        yield kind, flags, datagram[at + _HEADER.size : at + size]
        at += max(_HEADER.size, size + -size % 4)


def errno_of(payload: bytes) -> int:
    """The error number in a message of type :data:`ERROR` or :data:`DONE`; 0 for success."""
    return -int(_ERRNO.unpack_from(payload)[0])


def attribute(kind: int, value: bytes) -> bytes:
    """Encode one attribute, padded to four bytes."""
    return _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value + bytes(-len(value) % 4)


def attributes(data: bytes, at: int = 0) -> dict[int, bytes]:
    """Decode the attributes that begin at an offset, by their type."""
    found: dict[int, bytes] = {}
    while at + _ATTRIBUTE.size <= len(data):
        size, kind = _ATTRIBUTE.unpack_from(data, at)
        found[kind & 0x3FFF] = data[at + _ATTRIBUTE.size : at + size]
        at += max(_ATTRIBUTE.size, size + -size % 4)
    return found


def subscribe(groups: int, program: Program = ()) -> socket.socket:
    """Open a socket that gets the messages of these multicast groups of rtnetlink. It does not block.

    A ``program`` chooses among them.
    """
    watch = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    try:
        if program:
            attach_filter(watch, program)
        watch.bind((0, groups))
    except OSError:
        watch.close()
        raise
    return watch


def receive_all(watch: socket.socket) -> list[bytes] | None:
    """The datagrams that wait at a socket of :func:`subscribe`; None if some are lost, or if they do not end."""
    datagrams = []
    for _ in range(_WAITING_MAX):
        try:
            datagrams.append(watch.recv(DATAGRAM_MAX_BYTES))
        except BlockingIOError:
            return datagrams
        except OSError:  # the buffer has overflowed
            break
    return None
