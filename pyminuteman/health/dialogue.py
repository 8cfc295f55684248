"""A check that sends a message over TCP and judges the reply. Trio or the thread in C moves the bytes."""

from typing import Final, NamedTuple, Protocol

import trio

REPLY_MAX_BYTES: Final = 131072
"""A reply ends here, for trio as for C (``PMM_REPLY_MAX``)."""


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


async def converse(check: Dialogue, stream: trio.abc.Stream) -> None:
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
