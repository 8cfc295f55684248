"""Decides which drained backends have died with a host that has no daemon, so that their clients get a reset. Pure.

A backend with weight 0 counts as drained here. Its host must be silent like any dead one, and two more things must hold.

1. The network reports the host as unreachable. Silence may only mean that the server has closed its port behind a firewall.
2. The host of another server has answered for ``DEAD_SECONDS`` of that silence. Otherwise this host may be cut off from all
   its servers, although it hears its gateway or other nodes. The backends in use then keep their clients, and so must this one.
   If there is no other server to ask, nothing can tell an outage from a death, and it counts as a death.
"""

from collections.abc import Iterator
from math import inf
from typing import Final

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.decision import Decision, HostDecision
from pyminuteman.controller.backends.evidence.probe_records import DEAD_SECONDS
from pyminuteman.controller.backends.evidence.shared_results import Pair
from pyminuteman.controller.backends.probes.witnesses import Witnesses
from pyminuteman.vips.table.desired import DesiredTable

_REVIEW_SECONDS: Final = 1.0
"""A witness that goes on answering is no news, so nothing else would cause the next decision."""


class DrainedBackends:
    """The drained backends of one table. ``dead`` and ``again_at`` are the results of the last decision."""

    def __init__(self, table: DesiredTable, witnesses: Witnesses) -> None:
        self.dead: set[Pair] = set()
        self.again_at = inf
        self.witnesses = witnesses
        self._table = table

    def decide(self, hosts: HostDecision, previous: Decision, now: float) -> None:
        silent = list(self._silent(hosts))
        gone = {pair for pair in silent if _is_gone(pair, hosts)}
        self.dead &= gone  # an outage that begins later says nothing against an earlier proof
        self.again_at = inf
        undecided = [pair for pair in silent if pair not in self.dead]
        for pair, witnesses in self.witnesses.ask_servers(undecided, previous.standings, now).items():
            if pair not in gone:
                continue
            answering_since = min((witness.since for witness in witnesses if witness.answers(now)), default=inf)
            # The ports of a switch return one by one, so after an outage the host gets its full time again.
            if not witnesses or hosts.probed[pair[1].address].checked_at >= answering_since + DEAD_SECONDS:
                self.dead.add(pair)
            if any(witness.verdict is Verdict.GOOD for witness in witnesses):
                self.again_at = now + _REVIEW_SECONDS

    def _silent(self, hosts: HostDecision) -> Iterator[Pair]:
        for probes in hosts.probed.values():
            if probes.has_drained_backend and probes.verdict is not Verdict.GOOD:
                for key in probes.backends:
                    yield from ((vip, key) for vip in self._table.vips_with(key) if self._table.is_stopped(vip, key))


def _is_gone(pair: Pair, hosts: HostDecision) -> bool:
    return pair[1] in hosts.dead_without_daemon and hosts.probed[pair[1].address].is_unreachable
