"""The connections that this node has made to its own VIPs as a test. They are not counted as clients. Pure."""

from math import inf
from typing import Final, NamedTuple

_LISTED_SECONDS: Final = 130.0
"""IPVS lists a closed connection for two minutes."""


class OwnConnection(NamedTuple):
    """Its local port, and the address and port of its VIP. The local address is not known before it has connected."""

    local_port: int
    address: str
    port: int


class OwnConnections:
    """Those that the kernel may still list."""

    def __init__(self) -> None:
        self._until: dict[OwnConnection, float] = {}
        """The oldest come first."""

    def add(self, connection: OwnConnection, now: float) -> None:
        while self._until and self._until[oldest := next(iter(self._until))] <= now:
            del self._until[oldest]
        self._until.pop(connection, None)
        self._until[connection] = now + _LISTED_SECONDS

    def has(self, connection: OwnConnection, now: float) -> bool:
        return now < self._until.get(connection, -inf)

    def all(self, now: float) -> frozenset[OwnConnection]:
        return frozenset(connection for connection, until in self._until.items() if now < until)
