"""Parsing and validation of request bodies. Invalid input or an unknown target raises :class:`ApiError`."""

import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from starlette.requests import Request

from pyminuteman.addresses import NodeId
from pyminuteman.controller.operators.overrides import OverrideTarget
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.errors import ConfigurationError
from pyminuteman.parsing.fields import Invalid, as_table, get, number, place_text
from pyminuteman.parsing.text import parse
from pyminuteman.server.answers import ApiError
from pyminuteman.views.targets import BadTarget, checked_reason, find_backend, find_node, find_node_to_forget
from pyminuteman.vips.model import WEIGHT_MAX
from pyminuteman.vips.resolution import BackendTarget

_PLAN_ID: Final = re.compile("[0-9a-f]{16}")
_WAIT_TARGETS: Final = {
    "balanced": ("source",),
    "ready": ("backend",),
    "drained": ("node", "backend"),
    "checked": ("backend",),
}
"""The keys that may name the target of each wait."""


@dataclass(frozen=True, slots=True)
class MarkRequest:
    """A drain or undrain request."""

    target: OverrideTarget
    reason: str
    cut: bool = False


@dataclass(frozen=True, slots=True)
class WeightRequest:
    """A weight override; None restores the source's weight."""

    target: BackendTarget
    weight: int | None
    reason: str


@dataclass(frozen=True, slots=True)
class WaitRequest:
    """What a client waits for. The names are not looked up yet, and are empty if they are not given."""

    until: str
    timeout_seconds: float
    node: str
    backend: str
    vip: str
    source: str


def _bad(message: str, hint: str = "see /v1/openapi.json") -> ApiError:
    return ApiError(400, "bad_request", message, hint)


def parse_body(raw: bytes) -> Any:
    """Parse a body as JSON."""
    try:
        return parse("json", raw.decode(), "")
    except UnicodeDecodeError:
        raise _bad("the body is not UTF-8") from None
    except ConfigurationError as error:
        raise _bad(f"the body is not JSON: {error}") from None


async def _row(request: Request, keys: Collection[str]) -> Mapping[str, Any]:
    body = parse_body(await request.body())
    try:
        return as_table(body, (), keys)
    except Invalid as error:
        raise _bad(error.reason) from None


def _checked[T](read: Callable[[], T]) -> T:
    try:
        return read()
    except Invalid as error:
        raise _bad(error.reason, f"at {place_text(error.place)}" if error.place else "see /v1/openapi.json") from None
    except BadTarget as error:
        raise ApiError(error.status, error.code, str(error), error.hint) from None


def _reason(row: Mapping[str, Any]) -> str:
    reason: str = _checked(lambda: get(row, "reason", (), str, ""))
    try:
        return checked_reason(reason)
    except ValueError as error:
        raise _bad(str(error)) from None


def read_flag(request: Request, name: str) -> bool:
    """A parameter of the query that is ``true``, ``false`` or missing."""
    value = request.query_params.get(name, "false")
    if value not in {"true", "false"}:
        raise ApiError(400, "bad_parameter", f"invalid value {value[:40]!r} for {name}", f"set {name}=true, or leave it out")
    return value == "true"


async def read_mark(request: Request, observation: Observation, *, may_cut: bool = False) -> MarkRequest:
    """Parse the body of ``/v1/drain`` or ``/v1/undrain``."""
    row = await _row(request, {"node", "backend", "vip", "reason", *(["cut"] if may_cut else [])})
    cut = _checked(lambda: get(row, "cut", (), bool, default=False))
    node = _checked(lambda: get(row, "node", (), str, ""))
    if bool(node) == bool(row.get("backend")):
        raise _bad("set either node or backend", 'for example {"node": "web1"} or {"backend": "10.0.0.5:8080"}')
    if not node:
        return MarkRequest(_target(row, observation), _reason(row), cut)
    if row.get("vip") is not None:
        raise _bad("vip goes with backend, not with node")
    return MarkRequest(_node(node, observation), _reason(row), cut)


async def read_weight(request: Request, observation: Observation) -> WeightRequest:
    """Parse the body of ``/v1/weight``."""
    row = await _row(request, {"backend", "vip", "weight", "reason"})
    if "weight" not in row:
        raise _bad("weight is missing", "give a number, or null to restore the weight from the source")
    weight = None if row["weight"] is None else _checked(lambda: number(row, "weight", (), (0, WEIGHT_MAX)))
    return WeightRequest(_target(row, observation), weight, _reason(row))


async def read_forget(request: Request, observation: Observation) -> NodeId:
    """Parse the body of ``/v1/forget``."""
    row = await _row(request, {"node"})
    return _checked(lambda: find_node_to_forget(get(row, "node", (), str), observation))


async def read_confirm(request: Request) -> tuple[str, str]:
    """Parse the body of ``/v1/confirm`` into the namespace (empty for the host's own) and the plan's id."""
    row = await _row(request, {"namespace", "id"})
    namespace: str = _checked(lambda: get(row, "namespace", (), str, ""))
    identity: str = _checked(lambda: get(row, "id", (), str, ""))
    if not _PLAN_ID.fullmatch(identity):
        what = "is missing" if not identity else "is not 16 hexadecimal digits"
        raise _bad(f"id {what}: name the plan to confirm", "it is held_back.id of the namespace in /v1/status")
    return namespace, identity


async def read_wait(request: Request) -> WaitRequest:
    """Parse the body of ``/v1/wait``."""
    row = await _row(request, {"until", "timeout_seconds", "node", "backend", "vip", "source"})
    until, node, backend, vip, source = (_text(row, key) for key in ("until", "node", "backend", "vip", "source"))
    if until not in _WAIT_TARGETS:
        raise _bad(f"until is not one of {', '.join(_WAIT_TARGETS)}")
    given = [key for key, text in (("node", node), ("backend", backend), ("source", source)) if text]
    if len(given) != 1 or given[0] not in _WAIT_TARGETS[until]:
        raise _bad(f"a wait until {until} needs one {' or '.join(_WAIT_TARGETS[until])}, and no other target")
    if vip and not backend:
        raise _bad("vip goes with backend")
    seconds = row.get("timeout_seconds", inf)
    if type(seconds) not in {int, float} or not seconds > 0:
        raise _bad("timeout_seconds is not a number above 0")
    return WaitRequest(until, seconds, node, backend, vip, source)


def _text(row: Mapping[str, Any], key: str) -> str:
    text: str = _checked(lambda: get(row, key, (), str, ""))
    return text


async def read_nothing(request: Request) -> None:
    """Require an empty body or an empty object."""
    if await request.body():
        await _row(request, ())


def _node(text: str, observation: Observation) -> NodeId:
    return _checked(lambda: find_node(text, observation))


def _target(row: Mapping[str, Any], observation: Observation) -> BackendTarget:
    return _checked(lambda: find_backend(get(row, "backend", (), str), get(row, "vip", (), str, ""), observation))
