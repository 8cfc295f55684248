"""What comes of comparing the kernel's table with the desired one."""

from collections.abc import Container, Sequence
from dataclasses import dataclass

from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.plan import Plan
from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.ipvs.snapshot import Snapshot

Waiting = tuple[ServiceKey, Destination, float]
"""A draining destination with its service and remaining seconds."""


@dataclass(frozen=True, slots=True)
class Step:
    """A plan, and the state of the affected services before and after it."""

    plan: Plan
    before: Snapshot
    after: Snapshot
    waiting: Sequence[Waiting]
    drained: Container[tuple[bytes, bytes]] = ()
    """The packed keys of the services and destinations whose drains have finished, so that their removal cuts nothing."""
