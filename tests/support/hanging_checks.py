"""Checks that take long, and a port that never answers."""

import socket
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf

import trio


@dataclass
class Slow:
    address: str
    port: int
    seconds: float = inf
    starts: list[float] = field(default_factory=list)

    async def run(self) -> None:
        self.starts.append(trio.current_time())
        await trio.sleep(self.seconds)


@contextmanager
def silent_port():
    """Linux drops the SYNs for a port whose queue is full."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server, socket.create_connection(server.getsockname()):
        yield server
