"""A check that sends a message over TCP and judges the reply. Trio or the thread in C moves the bytes."""

import socket
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

import trio

from pyminuteman.health.streams import Stream

REPLY_MAX_BYTES: Final = 131072
"""A reply ends here, for trio as for C (``PMM_REPLY_MAX``)."""
REST_MAX_BYTES: Final = 2 << 20
REST_SECONDS: Final = 0.5
"""These two limit :func:`read_the_rest`. An ordinary page fits, and an endless one has ended before the next check begins."""
REST_PAUSE_SECONDS: Final = 0.05
REST_BYTES_PER_SECOND: Final = 1_000_000
"""A rest gets two pauses at first, and earns more time at this rate. A page that trickles would keep a server's worker busy."""


class KnownTexts(NamedTuple):
    """What a reply starts with and contains, if it has the same result as the last one."""

    start: bytes = b""
    part: bytes = b""
    are_proof: bool = False
    """Whether every reply with them has that result, for the same reason. Otherwise each one must be judged."""


class Dialogue(Protocol):
    """Its methods are pure. Once the beginning of a reply has a result, further bytes do not change that."""

    def message(self) -> bytes: ...

    def passes(self, reply: bytes, *, has_ended: bool) -> bool:
        """Judge the reply so far. False if only more of it can tell.

        Raises:
            CheckFailed: The reply is wrong.
        """

    def lack(self, reply: bytes) -> str:
        """What to say of the reply so far if the time runs out. Empty if it counts as no answer."""

    def known_texts(self, reply: bytes) -> KnownTexts:
        """The texts that have decided this reply, as far as there are any."""


async def converse(check: Dialogue, stream: Stream) -> None:
    """Send the message, and read until the reply passes or fails."""
    await stream.send_all(check.message())
    reply, has_ended = b"", False
    while not check.passes(reply, has_ended=has_ended):
        try:
            piece = await stream.receive_some(REPLY_MAX_BYTES - len(reply))
        except trio.Cancelled as cancelled:
            if lack := check.lack(reply):  # see attempts.attempt
                cancelled.add_note(lack)
            raise
        reply += piece
        has_ended = not piece or len(reply) == REPLY_MAX_BYTES


async def read_the_rest(stream: Stream, sock: trio.socket.SocketType, *, closes_first: bool = False) -> None:
    """Discard what a server writes after the check has its result, until it closes the connection. C does the same.

    Closing earlier would answer those bytes with a reset, and servers log that. A server that pauses may be waiting for us, so
    we then close only our half (RFC 9112, 9.6). Doing that at once would make many servers give the request up.

    The result stands, so this raises nothing, and ends early if the check is cancelled or its time runs out.
    """
    began, size, is_waiting_for_us = trio.current_time(), 0, closes_first
    with suppress(trio.BrokenResourceError, OSError):
        while size < REST_MAX_BYTES:
            ends_at = began + min(REST_SECONDS, 2 * REST_PAUSE_SECONDS + size / REST_BYTES_PER_SECOND)
            seconds_left = min(ends_at, trio.current_effective_deadline()) - trio.current_time()
            if seconds_left <= 0:
                return
            if is_waiting_for_us:
                sock.shutdown(socket.SHUT_WR)
            with trio.move_on_after(min(seconds_left, REST_PAUSE_SECONDS), shield=True) as pause:
                piece = await stream.receive_some()
                if not piece:
                    return
                size += len(piece)
            is_waiting_for_us = pause.cancelled_caught
