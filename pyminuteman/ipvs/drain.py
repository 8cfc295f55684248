"""Drains removed destinations: they stay until their connections have ended. Pure.

A destination that is no longer desired first gets weight 0 (no new connections; existing ones continue), and is removed when
its connections have ended or its time is up. Draining just keeps it in the desired state with weight 0, so there is no stored
state to lose. If it is desired again, its weight is restored. After a restart, undesired destinations in the table start
draining anew: a restart lengthens a drain by at most its timeout, and never forgets one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterator, Mapping
from dataclasses import dataclass

from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.records import DESTINATION_KEY_SIZE, WEIGHT, WEIGHT_0, Entry, destination_keys, destination_rows
from pyminuteman.ipvs.service import Protocol, ServiceKey
from pyminuteman.ipvs.snapshot import Snapshot
from pyminuteman.ipvs.weight_zero import can_hold_weight_0, service_to_hold

_KEY = slice(DESTINATION_KEY_SIZE)


@dataclass(frozen=True, slots=True)
class DrainPolicy:
    """The time that removed destinations get to finish their connections.

    Raises:
        ValueError: The timeout is not positive.
    """

    timeout_seconds: float = 60.0
    """Connections that live longer are cut. Choose what your longest request may take."""
    drain_udp: bool = False
    """Whether UDP destinations drain too. UDP has no close to wait for, so by default they are removed at once. If set, they
    stay until the kernel's UDP timeout (300 s) passes without a datagram, or until the drain timeout."""
    timeout_of: Callable[[ServiceKey], float] | None = None
    """Returns the timeout of each service; 0 removes at once. None: ``timeout_seconds`` for all."""
    skips: Callable[[ServiceKey, Destination], bool] | None = None
    """Returns whether a destination is removed at once, such as one on a dead host, whose clients would only hang."""

    def __post_init__(self) -> None:
        if not self.timeout_seconds > 0:
            raise ValueError(f"a drain timeout of {self.timeout_seconds!r} s is not positive")

    def timeout(self, key: ServiceKey) -> float:
        """The drain timeout of a service, in seconds; 0 removes at once."""
        if key.protocol == Protocol.UDP and not self.drain_udp:
            return 0.0
        return self.timeout_seconds if self.timeout_of is None else self.timeout_of(key)


class Drain:
    """The drain deadlines of one table."""

    def __init__(self, policy: DrainPolicy) -> None:
        self.policy = policy
        self._deadlines: dict[tuple[bytes, bytes], float] = {}

    def hold_back(
        self,
        current: Snapshot,
        wanted: Snapshot,
        now: float,
        finished: Callable[[Collection[tuple[bytes, bytes]]], Container[tuple[bytes, bytes]]],
        *,
        only: Container[bytes] | None = None,
    ) -> tuple[Snapshot, list[tuple[ServiceKey, Destination, float]]]:
        """Extend ``wanted`` with the destinations that are still draining, at weight 0.

        Args:
            current: The present state of the services to compare (:func:`pyminuteman.ipvs.plan.differing`).
            wanted: The desired state of those services.
            now: Monotonic time, in seconds.
            finished: Returns the (service, destination) keys that have no open connection. Called once, with all removed
                destinations that already have weight 0.
            only: Packed keys of the services that were compared, or None for all. The others keep their deadlines.

        Returns:
            The state to plan for, and the draining destinations with their remaining seconds.
        """
        entries = dict(wanted.entries)
        leaving = list(self._leaving(current, entries))
        done = finished([row_key for row_key, _, _, row in leaving if row[WEIGHT] == WEIGHT_0])
        deadlines = self._deadlines_outside(only)
        waiting: list[tuple[ServiceKey, Destination, float]] = []
        held: dict[bytes, list[bytes]] = {}
        for row_key, key, timeout, row in leaving:
            deadline = self._deadlines.get(row_key, now + timeout)
            if row_key in done or now >= deadline:
                continue
            deadlines[row_key] = deadline
            waiting.append((key, Destination.from_packed(row), deadline - now))
            held.setdefault(row_key[0], []).append(row[: WEIGHT.start] + WEIGHT_0 + row[WEIGHT.stop :])
        for packed, rows in held.items():
            service, desired = entries.get(packed, (current.entries[packed][0], b""))
            entries[packed] = service_to_hold((service, b"".join(sorted([*destination_rows(desired), *rows]))))
        self._deadlines = deadlines
        return Snapshot(entries, wanted.features), waiting

    def forget(self, only: Container[bytes] | None) -> None:
        """Drop the deadlines of these services (None: all), in which nothing drains any more."""
        self._deadlines = self._deadlines_outside(only)

    def _deadlines_outside(self, only: Container[bytes] | None) -> dict[tuple[bytes, bytes], float]:
        return {} if only is None else {row_key: at for row_key, at in self._deadlines.items() if row_key[0] not in only}

    def _leaving(
        self, current: Snapshot, wanted: Mapping[bytes, Entry]
    ) -> Iterator[tuple[tuple[bytes, bytes], ServiceKey, float, bytes]]:
        """Yield (packed keys, service key, timeout, record) for each removed destination that may drain."""
        skips = self.policy.skips
        for packed, (service, rows) in sorted(current.entries.items()):
            want = wanted.get(packed, (service, b""))
            staying = set(destination_keys(want[1]))
            if staying.issuperset(destination_keys(rows)):  # most changes remove nothing, and unpacking the key is slow
                continue
            key = ServiceKey.from_packed(packed)
            timeout = self.policy.timeout(key)
            if timeout and can_hold_weight_0(want):
                for row in destination_rows(rows):
                    if row[_KEY] not in staying and not (skips and skips(key, Destination.from_packed(row))):
                        yield (packed, row[_KEY]), key, timeout, row
