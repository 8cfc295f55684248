"""Health checks that have stopped because this node no longer has their description, or gets no results. Pure."""

from collections.abc import Container, Iterable

from pyminuteman._util.strings import abbreviate
from pyminuteman.controller.status.snapshot import Observation, RunnerStatus
from pyminuteman.ipvs import Protocol
from pyminuteman.views.problems.wording import Found
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import BackendKey, VIPKey


def of_kept_claims(observation: Observation) -> Found:
    """VIPs that are kept from before this node's restart. Claims leave out what is needed to run their checks."""
    me = str(observation.me.id)
    for runner in observation.runners:
        if runner.state is not None and not runner.state.unknown:
            continue
        described = set() if runner.state is None else {vip.key for vip in runner.state.vips}
        claims = [claim for claim in observation.judgement.accepted if claim.source == runner.name]
        checked = _listed_by(claim for claim in claims if claim.node != me)
        members = observation.nodes_by_address()  # each runs the default check of its own backends
        kept = [claim for claim in claims if claim.node == me and claim.vip.key not in described]
        stopped = [str(claim.vip.key) for claim in kept if _lacks_results(claim, checked, checking_hosts=members)]
        if stopped:
            text = (
                f"the health checks of {abbreviate(sorted(stopped))} have stopped, because the source {runner.name} has not "
                f"described that since this node started. {_remedy(runner)}"
            )
            yield "check", text


def of_store_outage(observation: Observation) -> Found:
    """VIPs whose checks only other nodes can make, while etcd delivers nothing."""
    if observation.store.engine != "etcd" or not observation.store.problem:
        return
    claims, me = observation.judgement.accepted, str(observation.me.id)
    checked = _listed_by(claim for claim in claims if claim.node == me)  # no other node's results arrive
    frozen = {str(claim.vip.key) for claim in claims if _lacks_results(claim, checked)}
    if frozen:
        text = (
            f"results of the health checks of {abbreviate(sorted(frozen))} are not arriving while etcd fails, so the last ones "
            "stay in effect. A node that defines a VIP makes its check itself meanwhile"
        )
        yield "check", text


def _listed_by(claims: Iterable[Claim]) -> set[tuple[VIPKey, BackendKey]]:
    listed: set[tuple[VIPKey, BackendKey]] = set()
    for claim in claims:
        listed.update((claim.vip.key, backend.key) for backend in claim.vip.backends)
    return listed


def _lacks_results(claim: Claim, checked: Container[tuple[VIPKey, BackendKey]], *, checking_hosts: Container[str] = ()) -> bool:
    """Whether a backend of a claim should have a check, and is neither among the ``checked`` nor on a host that checks it."""
    others = [backend for backend in claim.vip.backends if (claim.vip.key, backend.key) not in checked]
    if claim.check_kind is not None:
        return bool(claim.check_kind) and bool(others)
    if claim.vip.key.protocol is not Protocol.TCP:
        return False  # the default check says nothing about UDP
    return any(backend.agent not in checking_hosts for backend in others)


def _remedy(runner: RunnerStatus) -> str:
    if runner.state is not None or runner.status.reason:
        return "Correct the problem of that source"
    return "Push its document again or, in a program, call set_vips"
