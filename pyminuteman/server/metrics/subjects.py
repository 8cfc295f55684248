"""The metrics that name what is broken: a VIP, a backend or a member. Alerts take their subjects from these. Pure.

Only a VIP's count of working backends is always there. The other series exist for what has a fault, so they cost nothing in a
healthy cluster.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.membership import MemberStatus
from pyminuteman.server.metrics.exposition import COUNTER, GAUGE, Metric, Values
from pyminuteman.vips.model import VIP, VIPKey
from pyminuteman.vips.naming.names import vip_name
from pyminuteman.vips.table.failures import count_working, failing, outage

_Samples = dict[tuple[str, ...], float]
_AWAY: Final = frozenset({MemberStatus.DOWN, MemberStatus.UNHEARD})


def service_label(vip: VIPKey) -> str:
    """``foo.marathon:80`` for a named VIP, otherwise ``tcp://198.18.0.1:80``."""
    name = vip_name(vip)
    return f"{name}:{vip.port}" if name else str(vip)


def _labels(vip: VIP) -> tuple[str, str]:
    return service_label(vip.key), vip.settings.title


def _working(observation: Observation) -> _Samples:
    samples: _Samples = {}
    for resolution in observation.desired.resolutions.values():
        labels, count = _labels(resolution.vip), count_working(resolution)
        samples[labels] = min(count, samples.get(labels, count))  # a name may have the same port for TCP and UDP
    return samples


def _outages(observation: Observation) -> _Samples:
    samples: _Samples = {}
    for resolution in observation.desired.resolutions.values():
        if kind := outage(resolution):
            samples[(*_labels(resolution.vip), kind.value)] = 1
    return samples


def _failing(observation: Observation) -> _Samples:
    samples: _Samples = {}
    for labels, backend, host, reason in _failing_backends(observation):
        samples[(*labels, backend, host, reason)] = 1
    return samples


def _failing_backends(observation: Observation) -> Iterator[tuple[tuple[str, str], str, str, str]]:
    troubled = [row for row in observation.desired.resolutions.values() if row.exclusions or row.failed_open]
    nodes = observation.nodes_by_address() if troubled else {}
    for resolution in troubled:
        reasons = failing(resolution)
        for backend in resolution.vip.backends if reasons else ():
            if backend.key in reasons:
                host = nodes.get(backend.agent or backend.address)
                yield _labels(resolution.vip), str(backend.key), "" if host is None else host.name, reasons[backend.key].label


def _failures(observation: Observation) -> _Samples:
    samples: _Samples = {}
    for vip, of_vip in observation.failures.items():
        resolution = observation.desired.resolutions.get(vip)
        if resolution is None:
            continue
        for backend, failures in of_vip.items():
            labels = (*_labels(resolution.vip), str(backend))
            samples[labels] = max(failures.times, samples.get(labels, 0))
    return samples


def _members_down(observation: Observation) -> _Samples:
    samples: _Samples = {}
    for node, member in observation.members.items():
        if member.status in _AWAY:
            samples[member.record.name, "drained" if node in observation.node_drains else member.status.value] = 1
    return samples


SUBJECTS: Final[Sequence[Metric[Callable[[Observation], Values]]]] = (
    Metric(
        "minuteman_vip_working_backends",
        GAUGE,
        "A VIP's backends that take connections from this host and do not fail.",
        _working,
        "service title",
    ),
    Metric(
        "minuteman_vip_outage",
        GAUGE,
        "1 while a VIP has no working backend. It uses failing ones (failed_open), refuses its clients because they fail "
        "(down), or has none that is meant to take connections (empty).",
        _outages,
        "service title kind",
    ),
    Metric(
        "minuteman_backend_failing",
        GAUGE,
        "1 while a backend fails. The member is that of its host, if there is one.",
        _failing,
        "service title backend member reason",
    ),
    Metric(
        "minuteman_backend_failures_total",
        COUNTER,
        "Times that a backend has begun to fail, for any reason.",
        _failures,
        "service title backend",
    ),
    Metric(
        "minuteman_member_down",
        GAUGE,
        "1 while another member does not answer. It is down, unheard because this node hears nobody, or drained.",
        _members_down,
        "member state",
    ),
    Metric(
        "minuteman_member_info",
        GAUGE,
        "Always 1; the label is this node's name.",
        lambda observation: {observation.me.name: 1},
        "member",
    ),
)
