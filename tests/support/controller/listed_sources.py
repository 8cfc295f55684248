"""Sources that list VIPs, and the checks that a node plans for them."""

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.backends.checks.targets import CheckTargets, ListedVIPs
from pyminuteman.controller.claims.sources import SourceRunner, Sources
from pyminuteman.controller.event_log import EventLog
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.model import VIP

OWN = {"10.0.0.1"}


def runner(name: str, *vips: VIP) -> SourceRunner:
    made = SourceRunner(name, PushSource(), events=EventLog(), changed=lambda: None)
    made.last = SourceState.of(vips)
    return made


def listed(sources: Sources) -> list[ListedVIPs]:
    return [
        ListedVIPs(source.name, sources.health.get(source.name, sources.policy), source.state.vips if source.state else ())
        for source in sources.runners
    ]


def targets(sources: Sources) -> CheckTargets:
    found = CheckTargets(OWN)
    at_once(found.follow(listed(sources)))
    return found
