"""Health checks that have stopped because this node no longer has their description, or gets no results. Pure."""

from __future__ import annotations

from collections.abc import Container

from pyminuteman._util.strings import abbreviate
from pyminuteman.api.problems.wording import Found
from pyminuteman.controller.status.snapshot import Observation, RunnerStatus
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.claims import Claim


def of_kept_claims(observation: Observation) -> Found:
    """VIPs that are kept from before this node's restart. Claims leave out what is needed to run their checks."""
    me = str(observation.me.id)
    for runner in observation.runners:
        if runner.state is not None and not runner.state.unknown:
            continue
        described = set() if runner.state is None else {vip.key for vip in runner.state.vips}
        claims = [claim for claim in observation.judgement.accepted if claim.source == runner.name]
        elsewhere = {(claim.vip.key, one.key) for claim in claims if claim.node != me for one in claim.vip.backends}
        hosts = observation.nodes_by_address()
        kept = [claim for claim in claims if claim.node == me and claim.vip.key not in described]
        if stopped := [str(claim.vip.key) for claim in kept if _is_unchecked(claim, elsewhere, hosts)]:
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
    own = {(claim.vip.key, backend.key) for claim in claims if claim.node == me for backend in claim.vip.backends}
    if frozen := {str(claim.vip.key) for claim in claims if _is_unchecked(claim, own, ())}:
        text = (
            f"results of the health checks of {abbreviate(sorted(frozen))} are not arriving while etcd fails, so the last ones "
            "stay in effect. A node that defines a VIP makes its check itself meanwhile"
        )
        yield "check", text


def _is_unchecked(claim: Claim, elsewhere: Container[object], hosts: Container[str]) -> bool:
    backends = [one for one in claim.vip.backends if (claim.vip.key, one.key) not in elsewhere]
    if claim.check_kind is not None:
        return bool(claim.check_kind) and bool(backends)
    if claim.vip.key.protocol is not Protocol.TCP:
        return False  # the default check says nothing about UDP
    return any(one.agent not in hosts for one in backends)  # a member runs the default check of its own backends


def _remedy(runner: RunnerStatus) -> str:
    if runner.state is not None or runner.status.reason:
        return "Correct the problem of that source"
    return "Push its document again or, in a program, call set_vips"
