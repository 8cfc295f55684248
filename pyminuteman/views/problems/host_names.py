"""Host names of backends that are not followed, or not obeyed. Pure."""

from __future__ import annotations

from pyminuteman._util.strings import abbreviate
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.membership import MemberStatus
from pyminuteman.views.problems.cluster import absent_nodes
from pyminuteman.views.problems.wording import LISTED_MAX, Found, rest
from pyminuteman.vips.choosing.host_names import ignored_by
from pyminuteman.vips.model import BackendKey


def of_absent_lookups(observation: Observation) -> Found:
    """Names that only absent nodes look up."""
    away = absent_nodes(observation)
    if not away:
        return
    listed = [
        (claim.node, claim.vip.key, backend) for claim in observation.judgement.accepted for backend in claim.vip.backends
    ]
    # An older node looks names up without publishing them, so its copy is recognized by the address.
    covered = {(vip, backend.named_key or backend.key) for node, vip, backend in listed if node not in away}
    names = observation.names()
    stale: dict[str, set[str]] = {}
    for node, vip, backend in listed:
        if backend.name and covered.isdisjoint({(vip, backend.named_key), (vip, backend.key)}):
            stale.setdefault(names(node), set()).add(backend.name)
    for node, host_names in sorted(stale.items())[:LISTED_MAX]:
        text = (
            f"while {node} is away, no node looks up {abbreviate(sorted(host_names))} for its VIPs, so the last addresses "
            "stay in use. To have a host name followed, put its file on a second node too"
        )
        yield "orphaned", text
    yield from rest("orphaned", len(stale), "absent nodes have host names that no other node looks up")


def of_overrides(observation: Observation) -> Found:
    """Drains and weights by name that older nodes ignore."""
    backends = sorted({backend for _, backend in (*observation.backend_drains, *observation.weights)})
    texts = [text for backend in backends if (text := why_ignored(observation, backend))]
    for text in texts[:LISTED_MAX]:
        yield "unreadable", text
    yield from rest("unreadable", len(texts), "drains or weights by name are ignored by older nodes")


def why_ignored(observation: Observation, backend: BackendKey) -> str:
    """Say which members cannot obey a drain or weight of this backend. Empty if all can."""
    records = (member.record for member in observation.members.values() if member.status is not MemberStatus.LEFT)
    return ignored_by(backend, ((record.name, record.release) for record in records))
