"""Recognises backends that fail a VIP's check only because they have another role, as a replica has. Pure.

That keeps a healthy primary with its replicas from being reported as a problem. Only :func:`is_primary` affects traffic.
"""

from collections import Counter
from collections.abc import Mapping

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.evidence.shared_results import NO_VERDICT, Pair, VIPVerdict
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import VIP, BackendKey
from pyminuteman.vips.table.desired import DesiredTable


def of_other_vips(verdicts: Mapping[Pair, VIPVerdict], table: DesiredTable) -> frozenset[Pair]:
    """The backends that fail one VIP's check and pass another's, where one of the two says that the wrong backend matters."""
    failing = _with_verdict(verdicts, Verdict.BAD)
    passing: set[BackendKey] = set()
    passing_strictly: set[BackendKey] = set()
    for key in {key for _, key in failing}:  # once for each backend, which may serve thousands of VIPs
        for vip in _vips_passed(key, verdicts, table):
            passing.add(key)
            if vip.settings.refuses:
                passing_strictly.add(key)
    return frozenset(
        (vip, key) for vip, key in failing if key in passing_strictly or (key in passing and table.vips[vip].settings.refuses)
    )


def possible_replicas(verdicts: Mapping[Pair, VIPVerdict], table: DesiredTable) -> set[Pair]:
    """The failing backends of the TCP VIPs that look like a primary's: they refuse when all fail, and one backend passes.

    Such a backend is a replica if it accepts connections.
    """
    failing = _with_verdict(verdicts, Verdict.BAD)
    if not failing:
        return set()
    passing = Counter(vip for vip, _ in _with_verdict(verdicts, Verdict.GOOD))
    found: set[Pair] = set()
    for vip, key in failing:
        if vip.protocol is not Protocol.TCP or passing[vip] != 1:
            continue
        if table.vips[vip].settings.refuses:
            found.add((vip, key))
    return found


def is_primary(key: BackendKey, verdicts: Mapping[Pair, VIPVerdict], table: DesiredTable) -> bool:
    """Whether it is the only backend that passes the check of a VIP which refuses when all fail."""
    for vip in _vips_passed(key, verdicts, table):
        others = (backend.key for backend in vip.backends if backend.key != key)
        if vip.settings.refuses and not any(_passes((vip.key, other), verdicts) for other in others):
            return True
    return False


def _vips_passed(key: BackendKey, verdicts: Mapping[Pair, VIPVerdict], table: DesiredTable) -> list[VIP]:
    return [table.vips[vip] for vip in table.vips_with(key) if _passes((vip, key), verdicts)]


def _passes(pair: Pair, verdicts: Mapping[Pair, VIPVerdict]) -> bool:
    return verdicts.get(pair, NO_VERDICT).verdict is Verdict.GOOD


def _with_verdict(verdicts: Mapping[Pair, VIPVerdict], verdict: Verdict) -> list[Pair]:
    return [pair for pair, found in verdicts.items() if found.verdict is verdict]
