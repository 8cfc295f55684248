"""Explains why VIPs of this node do not work on this host. Pure."""

from collections.abc import Collection, Iterable, Iterator

from pyminuteman.api.schema import Problem
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.host.findings import StepStatus
from pyminuteman.ipvs import Scope
from pyminuteman.views.problems import source_state
from pyminuteman.views.problems.vips import explain_refusal
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.resolution import Reason, Resolution

_UNFIT = frozenset({Reason.OTHER_FAMILY, Reason.SETTINGS, Reason.INVALID})
"""Reasons why a backend can never be in the kernel. Failed checks and drains pass, and are the node's daily work."""


def shortfall(
    observation: Observation, sources: Collection[str], managed: Scope, set_up: Iterable[StepStatus], *, is_read: bool
) -> list[Problem]:
    """The problems of this node's claims from these sources.

    With ``is_read``, the observation's statistics are a fresh reading of the kernel, and the VIPs are looked up there. That is
    needed when a sync has failed, because the failure may concern other VIPs.
    """
    me = str(observation.me.id)
    entries = list(_of_sources(observation, sources))
    entries += [
        ("refused", explain_refusal(refusal))
        for refusal in observation.judgement.refusals
        if refusal.node == me and refusal.claimant[0] in sources
    ]
    accepted = [claim.vip for claim in observation.judgement.accepted if claim.node == me and claim.source in sources]
    for vip in accepted:
        resolution = observation.desired.resolutions.get(vip.key)
        if resolution is None:
            continue  # a refresh is under way: either the wait has run out and says so, or this is a later change
        if resolution.exclusions:
            own = {backend.key for backend in vip.backends}
            unfit = [out for out in resolution.exclusions if out.reason in _UNFIT and out.backend in own]
            entries += [("refused", f"{vip.key}: backend {out.backend} is left out: {out.reason}") for out in unfit]
        entries += _of_services(observation, vip.key, resolution, managed, is_read=is_read)
    if accepted:
        entries += [("host", f"the host is not set up for VIPs: {step.reason}") for step in set_up if not step.ok]
    return [Problem(kind, text) for kind, text in dict.fromkeys(entries)]


def _of_sources(observation: Observation, sources: Collection[str]) -> Iterator[tuple[str, str]]:
    """What keeps VIPs from becoming claims."""
    me = str(observation.me.id)
    claimed = {claim.vip.key for claim in observation.judgement.accepted if claim.node == me}
    claimed |= {refusal.vip for refusal in observation.judgement.refusals}
    for runner in observation.runners:
        if runner.name not in sources:
            continue
        if source_state(runner) != "good":
            yield "source_failing", f"source {runner.name}: {runner.status.reason or 'it has not been read yet'}"
        for problem in runner.state.problems if runner.state else ():
            yield "source_problem", f"source {runner.name}: {problem}"
        if not observation.faults.unpublished and not observation.store.problem:
            continue
        for vip in runner.state.vips if runner.state else ():
            reason = observation.faults.unpublished.get(str(vip.key), "" if vip.key in claimed else observation.store.problem)
            if reason:
                yield "untold", f"{vip.key} is not published, or not completely: {reason}"


def _of_services(
    observation: Observation, key: VIPKey, resolution: Resolution, managed: Scope, *, is_read: bool
) -> Iterator[tuple[str, str]]:
    """What keeps an accepted VIP out of the kernel."""
    kernel = observation.kernels[0]
    if resolution.vip.backends and not resolution.services:  # a name gets its address with its first backend
        yield "unaddressed", f"{key} has no address; see names.ipv4_range and names.ipv6_range"
    for service, rows in resolution.services:
        if service.key in resolution.host_ports:
            continue  # the VIP works without it, and the status has its faults
        if service.key not in managed:
            yield "refused", f"{key}: {service.key.address} is not managed here; see ipvs.managed and ipvs.exclude"
        elif service.key in kernel.foreign:
            text = (
                f"{key}: the kernel has this service already, made by another program or with another state directory. "
                'To take it over, set ipvs.adopt to "desired"'
            )
            yield "foreign", text
        elif is_read:
            found = observation.statistics.get(service.key)
            if found is None or not {row.key for row in rows} <= {row.key for row in found.destinations}:
                yield (
                    "sync_failed",
                    f"{key} is not in the kernel, or not completely: {kernel.error or observation.store.problem}",
                )
