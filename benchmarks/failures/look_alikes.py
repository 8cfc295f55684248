"""Innocent clients whose connections get no prompt answer, as if the backend were broken. They run beside a lane's client."""

import socket
import struct
from collections.abc import Awaitable, Callable, Sequence
from random import Random

import trio

from benchmarks.failures.backend import POLL, STREAM

Visit = Callable[[trio.SocketStream], Awaitable[None]]
Habit = tuple[Visit, float, int]
"""What a kind of client does with a connection, how often it comes in a second, and how many connections it then opens."""
_IDLE_SECONDS, _STREAM_SECONDS = 10, 4


async def _poll(stream: trio.SocketStream) -> None:
    await stream.send_all(POLL)
    await stream.receive_some()


async def _idle(_: trio.SocketStream) -> None:
    await trio.sleep(_IDLE_SECONDS)


async def _stream(stream: trio.SocketStream) -> None:
    for _ in range(_STREAM_SECONDS):
        await stream.send_all(STREAM)
        await trio.sleep(1)


async def _close(_: trio.SocketStream) -> None:
    pass


async def _reset(stream: trio.SocketStream) -> None:
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


POLLS_AND_POOLS: Sequence[Habit] = ((_poll, 5, 1), (_idle, 0.3, 20))
SCANS_AND_STREAMS: Sequence[Habit] = ((_close, 0.3, 20), (_reset, 0.3, 20), (_stream, 5, 1))


async def _connect(target: tuple[str, int], visit: Visit) -> None:
    async with await trio.open_tcp_stream(*target) as stream:
        await visit(stream)


async def _keep_coming(target: tuple[str, int], habit: Habit) -> None:
    visit, per_second, at_once = habit
    rng = Random(visit.__name__)  # every lane gets the same clients
    async with trio.open_nursery() as nursery:
        while True:
            for _ in range(at_once):
                nursery.start_soon(_connect, target, visit)
            await trio.sleep(rng.expovariate(per_second))


async def _all_keep_coming(target: tuple[str, int], habits: Sequence[Habit]) -> None:
    async with trio.open_nursery() as nursery:
        for habit in habits:
            nursery.start_soon(_keep_coming, target, habit)


def run(target: tuple[str, int], habits: Sequence[Habit]) -> None:
    """The clients' process. It ends only if one of their connections fails."""
    trio.run(_all_keep_coming, target, habits)
