"""The verdicts of health checks as entries of the store: writing this node's, and reading those of all nodes. Pure.

``unhealthy/BACKEND`` is written by the node on the backend's host. ``checked/good/BACKEND`` and ``checked/bad/BACKEND`` are
written for a backend on a host without a daemon, by the nodes that claim it. The value of a bad verdict is its reason. If other
nodes can make the same check, the reason follows its name, as in ``[tcp] refused`` or ``[http:/health] answered 503``.
``checked/off/BACKEND`` is written by the node on the backend's host if it has no check for it. That is only shown.

1. A verdict holds until the next one, even across a restart of the node.
2. A host's report counts only for its own backends, so a faulty or lying node can take out no others. These are the backends at
   its addresses, and those that accepted claims place on it. For the second kind it applies only to those VIPs, because
   containers' addresses repeat across hosts.
3. A claimant's report applies to the VIPs that it claims. One good verdict from any claimant keeps a backend in service.
4. A report on a backend of no VIP is not a fault: the claim may still be on its way.
5. Results take only the room in the store that claims leave.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Container, Mapping
from itertools import chain, groupby, islice
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.verdicts import REASON_MAX_BYTES, backend_in_key
from pyminuteman.health.checks import HTTPCheck, TCPCheck
from pyminuteman.health.monitor import Health, Target
from pyminuteman.vips.desired import DesiredTable
from pyminuteman.vips.model import BackendKey
from pyminuteman.vips.resolution import BackendTarget

if TYPE_CHECKING:  # `vips apply --watch` has no store, and need not load one
    from pyminuteman.controller.claims.reader import StoreReader

UNHEALTHY: Final = "unhealthy/"
GOOD: Final = "checked/good/"
BAD: Final = "checked/bad/"
OFF: Final = "checked/off/"
_VERDICTS: Final = (UNHEALTHY, GOOD, BAD)
PREFIXES: Final = (*_VERDICTS, OFF)
_DISPENSABLE: Final = (GOOD, OFF)
_PATH_MAX: Final = 100
_NAMED: Final = re.compile(rb"^\[(?:tcp|http:(/[!-~]{0,%d}))\] " % _PATH_MAX)
_NOT_ITS_HOST: Final = "it is not on a host of that node"
_NO_BACKEND: Final = "it names no backend"


class HealthReports(NamedTuple):
    """Accepted and rejected reports.

    Attributes:
        unhealthy: Backends that fail their checks, behind one VIP or (None) all. The value is the check: "" for TCP, a path for
            HTTP, and None if this node cannot make it.
        faults: Owner, key and reason of each rejected report.
    """

    unhealthy: Mapping[BackendTarget, str | None] = {}
    faults: tuple[tuple[NodeId, str, str], ...] = ()


def report_key(backend: BackendKey) -> str:
    """The key of the entry by which a host reports its backend."""
    return f"{UNHEALTHY}{backend}"


def own_verdicts(store: StoreReader, backend: BackendKey) -> dict[str, bytes]:
    """The entries that this node has about a backend."""
    keys = (f"{prefix}{backend}" for prefix in _VERDICTS)
    return {key: value for key in keys if (value := store.get_all(key).get(store.me)) is not None}


def is_checked_elsewhere(store: StoreReader, backend: BackendKey, *, has_daemon: bool) -> bool:
    """Whether another node makes the default check of a backend. ``has_daemon`` is about the backend's host."""
    if has_daemon:
        return not store.get_all(f"{OFF}{backend}")  # it does not publish that a check passes
    return any(store.get_all(f"{prefix}{backend}") for prefix in _VERDICTS)


def verdict_entries(
    store: StoreReader,
    targets: Mapping[BackendKey, Target],
    known: Mapping[BackendKey, Health],
    *,
    here: Container[BackendKey],
    failing: Container[BackendKey],
) -> dict[str, bytes]:
    """This node's entries for the backends that it checks. ``here`` are on its host; the failures of ``failing`` count."""
    entries: dict[str, bytes] = {}
    for backend, health in known.items():
        if health.verdict is Verdict.GOOD:
            if backend not in here:
                entries[f"{GOOD}{backend}"] = b""
        elif backend in failing:
            value = (_name(targets[backend]) + health.reason).encode()[:REASON_MAX_BYTES]
            entries[report_key(backend) if backend in here else f"{BAD}{backend}"] = value
        else:
            entries |= own_verdicts(store, backend)
    return entries


def fitting(results: Mapping[str, bytes], room: int) -> tuple[Mapping[str, bytes], int]:
    """As many results as there is room for, failures first, and the number of the others that nodes will miss.

    They do not miss that a default check passes, because they use a backend unless they hear that it fails.
    """
    if len(results) <= room:
        return results, 0
    needed = [key for key in results if not key.startswith(_DISPENSABLE)]
    needed.sort(key=lambda key: not results[key])
    ranked = chain(needed, (key for key in results if key.startswith(_DISPENSABLE)))
    return {key: results[key] for key in islice(ranked, room)}, max(0, len(needed) - room)


def path_of(target: Target | None) -> str:
    """The path of an HTTP check that a probe can repeat; empty for any other."""
    check = None if target is None else target.check
    if isinstance(check, HTTPCheck) and check == HTTPCheck(address=check.address, port=check.port, path=check.path):
        return check.path
    return ""


def _name(target: Target) -> str:
    if isinstance(target.check, TCPCheck):
        return "[tcp] "
    path = path_of(target)
    if "?" in path:
        return ""  # a query may hold a secret, so other nodes cannot repeat this check
    return f"[http:{path}] " if 0 < len(path) <= _PATH_MAX else ""


def _check(value: bytes) -> str | None:
    named = _NAMED.match(value)
    return None if named is None else (named[1] or b"").decode()


def read_reports(store: StoreReader, table: DesiredTable, addresses_of: Callable[[NodeId], Collection[str]]) -> HealthReports:
    """Accept or reject the reports of all nodes. Never raises, whatever they wrote."""
    unhealthy: dict[BackendTarget, str | None] = {}
    faults: list[tuple[NodeId, str, str]] = []
    for key, entries in groupby(store.entries(BAD), attrgetter("key")):
        backend = backend_in_key(key, BAD)
        if backend is None:
            continue
        good = set(map(str, store.get_all(GOOD + key.removeprefix(BAD))))
        bad = list(entries)
        for vip, nodes in table.claimants(backend).items():
            last = next((entry for entry in reversed(bad) if str(entry.owner) in nodes), None)
            if last is not None and good.isdisjoint(nodes):
                unhealthy[vip, backend] = _check(last.value)
    for key, owner, value in store.entries(UNHEALTHY):
        backend, own = backend_in_key(key, UNHEALTHY), addresses_of(owner)
        if backend is None:
            faults.append((owner, key, _NO_BACKEND))
        elif backend.address in own:
            unhealthy[None, backend] = _check(value)
        else:
            places = table.placed(backend)
            mine = [vip for vip, agent in places.items() if agent in own]
            unhealthy.update(((vip, backend), _check(value)) for vip in mine)
            if places and not mine:
                faults.append((owner, key, _NOT_ITS_HOST))
    return HealthReports(unhealthy, tuple(faults))


def reasons(store: StoreReader) -> dict[BackendKey, tuple[NodeId, str]]:
    """A reporting node and its reason, by backend. Includes rejected reports."""
    return {
        backend: (owner, _NAMED.sub(b"", value[:REASON_MAX_BYTES]).decode(errors="replace"))
        for prefix in (UNHEALTHY, BAD)
        for key, owner, value in store.entries(prefix)
        if (backend := backend_in_key(key, prefix)) is not None
    }
