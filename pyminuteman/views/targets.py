"""Finds the nodes, backends and VIPs that operations name, and checks the reasons that they give. Pure."""

import json
from collections.abc import Sequence
from typing import Final

from pyminuteman._util.strings import NOT_ORDINARY, abbreviate, is_ordinary
from pyminuteman.addresses import NodeId
from pyminuteman.controller.node_api import NoSuchThing
from pyminuteman.controller.operators.overrides import OverrideTarget, drain_meant
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.membership import MemberStatus, Record
from pyminuteman.views.places import places_of, vips_called
from pyminuteman.views.traffic import service_text
from pyminuteman.vips.choosing.containers import bind, orders_meant, with_fixed_ports
from pyminuteman.vips.choosing.host_names import parse_backend
from pyminuteman.vips.model import InvalidVIPError, VIPKey
from pyminuteman.vips.resolution import BackendTarget

_TEXT_MAX: Final = 500
_REASON_MAX: Final = 500
_BACKEND_HINT: Final = "for example 10.0.0.5:8080, [fd00::5]:8080 or web1:8080"
"""Not allowed in reasons, which are printed on terminals."""


class BadTarget(NoSuchThing):
    """A text names no single node, backend or VIP. The other attributes are those of the API's error."""

    def __init__(self, status: int, code: str, message: str, hint: str) -> None:
        super().__init__(message)
        self.status, self.code, self.hint = status, code, hint


class MalformedVIP(BadTarget):
    """A text can never name a VIP, so there is no point in waiting for it."""


def find_node(text: str, observation: Observation) -> NodeId:
    """Find the single node with this name, label or id. A shared name means the live node."""
    alive, absent = _members(observation)
    return _find_among(text, observation, [alive, absent, observation.unlisted])


def find_node_to_forget(text: str, observation: Observation) -> NodeId:
    """Find the single node with this name, label or id. A shared name means the node that is not heard."""
    alive, absent = _members(observation)
    claimants = observation.claimants()
    with_vips = [record for record in observation.unlisted if str(record.id) in claimants]
    return _find_among(text, observation, [absent, with_vips, observation.unlisted, alive])


def _members(observation: Observation) -> tuple[list[Record], list[Record]]:
    """The nodes that are alive, and the others."""
    members = observation.members.values()
    alive = [member.record for member in members if member.status is MemberStatus.ALIVE]
    return [observation.me, *alive], [member.record for member in members if member.status is not MemberStatus.ALIVE]


def _find_among(text: str, observation: Observation, groups: Sequence[Sequence[Record]]) -> NodeId:
    """Find a node by its id, or else in the first group that has its name."""
    # Ids win over names, which nodes choose freely. A drain or a claim may outlive the knowledge of its node.
    ids = {str(record.id) for group in groups for record in group}
    ids.update(map(str, observation.node_drains), observation.claimants())
    if text and text.lower() in ids:
        return NodeId.parse(text.lower())
    label = observation.names()
    for group in groups:
        matches = [record.id for record in group if text in {record.name, label(record.id)}]
        if len(matches) > 1:
            hint = f"use the node's id: {abbreviate([str(node) for node in matches])}"
            raise BadTarget(409, "ambiguous", f"{len(matches)} nodes are called {_short(text)}", hint)
        if matches:
            return matches[0]
    raise BadTarget(404, "no_such_node", f"there is no node {_short(text)}", "see /v1/members")


def find_backend(text: str, vip_text: str, observation: Observation) -> BackendTarget:
    """Find a backend by address or host name, and port, behind one VIP or, if ``vip_text`` is empty, behind all.

    If it is a container, the result stands for that container, and for its port if that is fixed.
    """
    try:
        backend = parse_backend(text)
    except ValueError as error:
        raise BadTarget(400, "bad_request", str(error), _BACKEND_HINT) from None
    vip = find_vip(vip_text, observation) if vip_text else None
    if places := places_of(observation, (vip, backend)):
        bound = bind(backend, (found for _, found in places))
        return vip, with_fixed_ports(bound, (found for _, found in places_of(observation, (vip, bound))))
    # An override can be removed even after its backend has gone, or its container has moved.
    times = {target: mark.at for target, (_, mark) in observation.weights.items()}
    times |= {target: mark.at for target, mark in observation.backend_drains.items()}
    if meant := orders_meant((vip, backend), times):
        return meant[0]
    where = "any VIP" if vip is None else str(vip)
    raise BadTarget(404, "no_such_backend", f"there is no backend {backend} behind {where}", "see /v1/backends")


def find_drained(target: OverrideTarget, observation: Observation) -> OverrideTarget:
    """The target of the drain that is meant, or the same one if there is none."""
    return drain_meant(target, {drained: progress.drain for drained, progress in observation.drain_progress.items()})


def find_target(node: str, backend: str, vip: str, observation: Observation) -> OverrideTarget:
    """Find the node if one is named, and otherwise the backend."""
    return find_node(node, observation) if node else find_backend(backend, vip, observation)


def find_vip(text: str, observation: Observation) -> VIPKey:
    """Find a VIP by its key, as in ``/v1/backends``, or by address and port."""
    try:
        named = VIPKey.parse(text)
    except InvalidVIPError:
        named = None
    if named is not None and (
        named in observation.desired.resolutions
        or any(named == key for key, _ in (*observation.backend_drains, *observation.weights))
    ):
        return named
    for key in vips_called(observation, text):
        if any(text == service_text(service.key) for service, _ in observation.desired.resolutions[key].services):
            return key
    problem = f"there is no VIP {_short(text)}"
    if named is None:
        raise MalformedVIP(404, "no_such_vip", f"{problem}; write it as in tcp://198.18.0.1:80", "see /v1/backends")
    known = abbreviate(sorted(map(str, observation.desired.resolutions))) or "none"
    raise BadTarget(404, "no_such_vip", f"{problem} (known VIPs: {known})", "see /v1/backends")


def checked_reason(reason: str) -> str:
    """Return the reason of a drain or a weight, or raise ValueError."""
    if len(reason) > _REASON_MAX:
        raise ValueError(f"reason is longer than {_REASON_MAX} characters")
    if not is_ordinary(reason):
        raise ValueError(f"reason has {NOT_ORDINARY}")
    return reason


def _short(text: str) -> str:
    return json.dumps(text[:_TEXT_MAX])
