"""Health reports of nodes, and the rules for accepting them. Pure.

1. Only the node on a backend's host may report on it, so a faulty or lying node can take out only its own backends.
2. A backend is on a node's host if it has one of the node's addresses, or if accepted claims name that host as its agent. In
   the second case the report applies only to those VIPs: container addresses may repeat across hosts.
3. A report on a backend of no VIP is not a fault: the claim may still be on its way.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from pyminuteman.addresses import NodeId
from pyminuteman.kv.store import Entry
from pyminuteman.strings import parse_digits
from pyminuteman.vips.model import Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Target

PREFIX: Final = "unhealthy/"
_NOT_ITS_HOST: Final = "it is not on a host of that node"
REASON_MAX_BYTES: Final = 200
_NO_BACKEND: Final = "it names no backend"


class HealthReports(NamedTuple):
    """Accepted and rejected health reports.

    Attributes:
        unhealthy: Backends that fail their checks, behind one VIP or (None) all.
        faults: Owner, key and reason of each rejected report.
    """

    unhealthy: frozenset[Target] = frozenset()
    faults: tuple[tuple[NodeId, str, str], ...] = ()


def report_key(backend: BackendKey) -> str:
    """The key of the entry that reports a backend as unhealthy."""
    return f"{PREFIX}{backend}"


def read_reports(
    entries: Iterable[Entry],
    addresses_of: Callable[[NodeId], Collection[str]],
    placed: Callable[[BackendKey], Mapping[VIPKey, str]],
) -> HealthReports:
    """Accept or reject each entry under :data:`PREFIX`. Never raises, whatever other nodes wrote.

    ``placed`` returns a backend's VIPs, each with the address of the backend's host.
    """
    unhealthy: set[Target] = set()
    faults: list[tuple[NodeId, str, str]] = []
    for entry in entries:
        backend = backend_of(entry.key, PREFIX)
        if backend is None:
            faults.append((entry.owner, entry.key, _NO_BACKEND))
            continue
        own = addresses_of(entry.owner)
        if backend.address in own:
            unhealthy.add((None, backend))
            continue
        places = placed(backend)
        mine = [vip for vip, agent in places.items() if agent in own]
        unhealthy.update((vip, backend) for vip in mine)
        if places and not mine:
            faults.append((entry.owner, entry.key, _NOT_ITS_HOST))
    return HealthReports(frozenset(unhealthy), tuple(faults))


def reasons(entries: Iterable[Entry]) -> dict[BackendKey, tuple[NodeId, str]]:
    """The reporting node and reason by backend, from entries keyed ``PREFIX/BACKEND``. Includes rejected reports."""
    by_backend: dict[BackendKey, tuple[NodeId, str]] = {}
    for entry in entries:
        backend = backend_of(entry.key, entry.key[: entry.key.rfind("/") + 1])
        if backend is not None:
            by_backend[backend] = entry.owner, entry.value[:REASON_MAX_BYTES].decode(errors="replace")
    return by_backend


@lru_cache(maxsize=1 << 14)  # every refresh parses all keys
def backend_of(key: str, prefix: str) -> BackendKey | None:
    """The backend in the key of an entry with this prefix; None if the key is malformed."""
    address, _, digits = key.removeprefix(prefix).rpartition(":")
    port = parse_digits(digits)
    if port is None:
        return None
    try:
        backend = Backend(address.strip("[]"), port).key
    except ValueError:
        return None
    return backend if f"{prefix}{backend}" == key else None  # canonical form only, so that a backend has one key
