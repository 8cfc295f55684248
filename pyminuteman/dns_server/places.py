"""The places for DNS queries that wait, shared fairly among clients."""

import trio


class Places:
    """One client may use all places while nobody else needs them. Then whoever has the most gives up the oldest."""

    def __init__(self) -> None:
        self._taken: dict[str, list[trio.CancelScope]] = {}

    def take(self, client: str, limit: int) -> trio.CancelScope | None:
        """A scope that is cancelled if the place goes to another client; None if this client has its share already."""
        if sum(map(len, self._taken.values())) >= limit:
            largest = max(self._taken, key=self._count, default=client)
            if self._count(largest) <= self._count(client):
                return None
            oldest = self._taken[largest][0]
            oldest.cancel()
            self.release(largest, oldest)
        place = trio.CancelScope()
        self._taken.setdefault(client, []).append(place)
        return place

    def release(self, client: str, place: trio.CancelScope) -> None:
        """Free a place, unless it has gone to another client."""
        if left := [other for other in self._taken.pop(client, ()) if other is not place]:
            self._taken[client] = left

    def _count(self, client: str) -> int:
        return len(self._taken.get(client, ()))
