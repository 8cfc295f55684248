"""Health of backends on hosts without a daemon, which are checked by the nodes that claim them. Pure.

Verdicts are own entries of the store: ``checked/good/BACKEND``, or ``checked/bad/BACKEND`` with the reason.

1. A backend that has never answered gets no verdict, and stays as it is.
2. A verdict holds until the next one, even across a restart of the node.
3. It applies to the VIPs that its node claims. One good verdict from any claimant keeps a backend in service.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.health_reports import REASON_MAX_BYTES, backend_of
from pyminuteman.health.monitor import Health
from pyminuteman.kv.store import Entry
from pyminuteman.verdict import Verdict, joined
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import Target

PREFIX: Final = "checked/"
GOOD: Final = f"{PREFIX}good/"
BAD: Final = f"{PREFIX}bad/"


def verdicts(health: Mapping[BackendKey, Health], previous: Mapping[str, bytes]) -> dict[str, bytes]:
    """This node's verdict entries, from its check results and its previous entries."""
    entries: dict[str, bytes] = {}
    for backend, known in health.items():
        good, bad = f"{GOOD}{backend}", f"{BAD}{backend}"
        last = Verdict.GOOD if good in previous else Verdict.BAD if bad in previous else Verdict.UNKNOWN
        verdict = known.verdict.or_last(last)
        if verdict is Verdict.GOOD:
            entries[good] = b""
        elif last is not Verdict.UNKNOWN:
            entries[bad] = known.reason.encode()[:REASON_MAX_BYTES] if known.confirmed else previous[bad]
    return entries


def failing(
    bad: Iterable[Entry],
    good: Callable[[str], Iterable[NodeId]],
    claimants: Callable[[BackendKey], Mapping[VIPKey, frozenset[str]]],
) -> frozenset[Target]:
    """The backends that their claimants report as unhealthy.

    ``bad`` holds the entries under :data:`BAD`; ``good`` returns the owners of a key.
    """
    unhealthy: set[Target] = set()
    reports: dict[BackendKey, dict[str, Verdict]] = {}
    for entry in bad:
        backend = backend_of(entry.key, BAD)
        if backend is not None:
            reports.setdefault(backend, {})[str(entry.owner)] = Verdict.BAD
    for backend, by_node in reports.items():
        by_node.update((str(node), Verdict.GOOD) for node in good(f"{GOOD}{backend}"))
        for vip, nodes in claimants(backend).items():
            if joined(by_node.get(node, Verdict.UNKNOWN) for node in nodes) is Verdict.BAD:
                unhealthy.add((vip, backend))
    return frozenset(unhealthy)
