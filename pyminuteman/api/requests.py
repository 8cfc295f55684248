"""Parsing and validation of request bodies. Invalid input or an unknown target raises :class:`ApiError`."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final

from starlette.requests import Request

from pyminuteman.addresses import NodeId, parse_endpoint
from pyminuteman.api.answers import ApiError
from pyminuteman.api.traffic_views import service_text
from pyminuteman.controller.status import Observation, OverrideTarget
from pyminuteman.errors import ConfigurationError
from pyminuteman.plain.fields import Invalid, as_table, get, number, place_text
from pyminuteman.plain.text import parse
from pyminuteman.vips.model import WEIGHT_MAX, BackendKey, InvalidVIPError, VIPKey
from pyminuteman.vips.resolution import Target

_REASON_MAX: Final = 500
_TEXT_MAX: Final = 500
_CONTROL_CHARACTERS: Final = re.compile("[\0-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")
"""Not allowed in reasons, which are printed on terminals."""
_PLAN_ID: Final = re.compile("[0-9a-f]{16}")


@dataclass(frozen=True, slots=True)
class MarkRequest:
    """A drain or undrain request."""

    target: OverrideTarget
    reason: str


@dataclass(frozen=True, slots=True)
class WeightRequest:
    """A weight override; None restores the source's weight."""

    target: Target
    weight: int | None
    reason: str


def _bad(message: str, hint: str = "see /v1/openapi.json") -> ApiError:
    return ApiError(400, "bad_request", message, hint)


async def read_body(request: Request) -> Any:
    """Parse the body as JSON."""
    raw = await request.body()
    try:
        return parse("json", raw.decode(), "")
    except UnicodeDecodeError:
        raise _bad("the body is not UTF-8") from None
    except ConfigurationError as error:
        raise _bad(f"the body is not JSON: {error}") from None


async def _row(request: Request, keys: Collection[str]) -> Mapping[str, Any]:
    body = await read_body(request)
    try:
        return as_table(body, (), keys)
    except Invalid as error:
        raise _bad(error.reason) from None


def _checked(read: Any) -> Any:
    try:
        return read()
    except Invalid as error:
        raise _bad(error.reason, f"at {place_text(error.place)}" if error.place else "see /v1/openapi.json") from None


def _reason(row: Mapping[str, Any]) -> str:
    reason: str = _checked(lambda: get(row, "reason", (), str, ""))
    if len(reason) > _REASON_MAX or _CONTROL_CHARACTERS.search(reason):
        raise _bad(f"reason is longer than {_REASON_MAX} characters, or has control characters or line breaks")
    return reason


async def read_mark(request: Request, observation: Observation) -> MarkRequest:
    """Parse the body of ``/v1/drain`` or ``/v1/undrain``."""
    row = await _row(request, {"node", "backend", "vip", "reason"})
    node = _checked(lambda: get(row, "node", (), str, ""))
    if bool(node) == bool(row.get("backend")):
        raise _bad("set either node or backend", 'for example {"node": "web1"} or {"backend": "10.0.0.5:8080"}')
    if not node:
        return MarkRequest(_target(row, observation), _reason(row))
    if row.get("vip") is not None:
        raise _bad("vip goes with backend, not with node")
    return MarkRequest(find_node(node, observation), _reason(row))


async def read_weight(request: Request, observation: Observation) -> WeightRequest:
    """Parse the body of ``/v1/weight``."""
    row = await _row(request, {"backend", "vip", "weight", "reason"})
    if "weight" not in row:
        raise _bad("weight is missing", "give a number, or null to leave it to the source")
    weight = None if row["weight"] is None else _checked(lambda: number(row, "weight", (), (0, WEIGHT_MAX)))
    return WeightRequest(_target(row, observation), weight, _reason(row))


async def read_forget(request: Request, observation: Observation) -> NodeId:
    """Parse the body of ``/v1/forget``."""
    row = await _row(request, {"node"})
    return find_node(_checked(lambda: get(row, "node", (), str)), observation)


async def read_confirm(request: Request) -> tuple[str, str]:
    """Parse the body of ``/v1/confirm`` into the namespace (empty for the host's own) and the plan's id."""
    row = await _row(request, {"namespace", "id"})
    namespace: str = _checked(lambda: get(row, "namespace", (), str, ""))
    identity: str = _checked(lambda: get(row, "id", (), str, ""))
    if not _PLAN_ID.fullmatch(identity):
        what = "is missing" if not identity else "is not 16 hexadecimal digits"
        raise _bad(f"id {what}: name the plan to confirm", "it is held_back.id of the namespace in /v1/status")
    return namespace, identity


async def read_nothing(request: Request) -> None:
    """Require an empty body or an empty object."""
    if await request.body():
        await _row(request, ())


def find_node(text: str, observation: Observation) -> NodeId:
    """Find the single node with this name, label or id."""
    records = [observation.me, *(member.record for member in observation.members.values())]
    # Ids win over names, which nodes choose freely. A drain or a claim may outlive the knowledge of its node.
    unknown = (*observation.node_drains, *(NodeId.parse(claim.node) for claim in observation.orphans))
    by_id = [node for node in (*(record.id for record in records), *unknown) if text.lower() == str(node)]
    label = observation.names()
    by_name = [record.id for record in records if text in {record.name, label(record.id)}]
    if not by_id and len(by_name) > 1:
        raise ApiError(409, "ambiguous", f"{len(by_name)} nodes are called {_short(text)}", "use the node's id")
    matches = by_id or by_name
    if not matches:
        raise ApiError(404, "no_such_node", f"there is no node {_short(text)}", "see /v1/members")
    return matches[0]


def _target(row: Mapping[str, Any], observation: Observation) -> Target:
    text = _checked(lambda: get(row, "backend", (), str))
    try:
        address, port = parse_endpoint(text)
    except ValueError as error:
        raise _bad(str(error), "for example 10.0.0.5:8080 or [fd00::5]:8080") from None
    if not port:
        raise _bad(f"{_short(text)} has no port", "for example 10.0.0.5:8080 or [fd00::5]:8080")
    backend = BackendKey(address, port)
    vip_text = _checked(lambda: get(row, "vip", (), str, ""))
    vip = find_vip(vip_text, observation) if vip_text else None
    behind = [
        key
        for key, resolution in observation.desired.resolutions.items()
        if any(b.key == backend for b in resolution.vip.backends)
    ]
    missing = vip not in behind if vip is not None else not behind
    # An override can be removed even after its backend has gone.
    if missing and (vip, backend) not in (observation.backend_drains.keys() | observation.weights.keys()):
        where = "any VIP" if vip is None else str(vip)
        raise ApiError(404, "no_such_backend", f"there is no backend {backend} behind {where}", "see /v1/backends")
    return vip, backend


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
    for key, resolution in observation.desired.resolutions.items():
        if any(text == service_text(service.key) for service, _ in resolution.services):
            return key
    raise ApiError(404, "no_such_vip", f"there is no VIP {_short(text)}", "see /v1/backends; for example tcp://11.0.0.1:80")


def _short(text: str) -> str:
    return json.dumps(text[:_TEXT_MAX])
