"""The OpenAPI 3.1 document of the API: its routes and requests; answers are those of :mod:`~pyminuteman.api.schema`. Pure."""

from dataclasses import fields
from typing import Annotated, Any, Final

import msgspec
from msgspec import Struct

from pyminuteman._util.strings import UNSAFE_CHARACTERS
from pyminuteman.api import schema
from pyminuteman.server.answers import Error
from pyminuteman.views.vips import LegacyVIP

Plain = dict[str, Any]

_REF: Final = "#/components/schemas/"

# Request bodies, for the document only: requests.py does the validation.

GivenReason = Annotated[
    str,
    schema.described("One line, shown on all nodes.", maxLength=500, pattern=f"^[^{UNSAFE_CHARACTERS}]*$"),
]


class NodeDrainRequest(Struct, forbid_unknown_fields=True):
    """All backends of a node."""

    node: Annotated[str, schema.described("Name, label or id.", minLength=1)]
    reason: GivenReason = ""


class BackendDrainRequest(Struct, forbid_unknown_fields=True):
    """One backend."""

    backend: schema.BackendText
    vip: schema.VIPText | None = None
    reason: GivenReason = ""


GivenCut = Annotated[bool, schema.described("Whether to end the connections that it has, on all nodes and at both ends.")]


class NodeCutRequest(NodeDrainRequest, forbid_unknown_fields=True):
    """All backends of a node."""

    cut: GivenCut = False


class BackendCutRequest(BackendDrainRequest, forbid_unknown_fields=True):
    """One backend."""

    cut: GivenCut = False


class WeightRequest(Struct, forbid_unknown_fields=True, kw_only=True):
    """The weight of a backend."""

    backend: schema.BackendText
    vip: schema.VIPText | None = None
    weight: Annotated[schema.Weight, schema.described("null restores the source's weight.")] | None
    reason: GivenReason = ""


class ConfirmRequest(Struct, forbid_unknown_fields=True):
    """The held-back plan to apply."""

    id: Annotated[
        str,
        schema.described(
            "held_back.id of the namespace in /v1/status. 409 if the plan has changed since.", pattern=schema.DIGEST
        ),
    ]
    namespace: Annotated[str, schema.described("Leave it empty for the host's own network namespace.")] = ""


class ForgetRequest(Struct, forbid_unknown_fields=True):
    """The dead member to forget."""

    node: Annotated[str, schema.described("Name, label or id. 409 unless it is down or has left.", minLength=1)]


class WaitRequest(Struct, forbid_unknown_fields=True):
    """What to wait for. Name one source, node or backend."""

    until: Annotated[
        str,
        schema.described(
            "balanced: the VIPs of a source have reached this host's kernel; ready: a backend passes its check and is in use; "
            "drained: no node has connections to a drained node or backend; "
            "checked: a backend passes a check that begins now",
            enum=["balanced", "ready", "drained", "checked"],
        ),
    ]
    source: str | None = None
    node: Annotated[str, schema.described("Name, label or id.")] | None = None
    backend: schema.BackendText | None = None
    vip: schema.VIPText | None = None
    timeout_seconds: Annotated[float, schema.described("The answer takes at most this long, or 8 s.", exclusiveMinimum=0)] = 8


class Nothing(Struct, forbid_unknown_fields=True):
    """An empty object."""


_NAMED: Final = (
    *(Error, schema.Mark, schema.Status, schema.Source, schema.Kernel, schema.Members, schema.Member, schema.Topology),
    *(schema.Drains, schema.Drain, schema.Backends, schema.VIP, schema.Backend, schema.Refusal, schema.Statistics),
    schema.History,
    *(schema.Events, schema.Event, schema.Config, schema.Done, schema.Marked, schema.Reloaded, schema.Pushed),
    *(schema.Waited, WaitRequest),
    *(WeightRequest, ConfirmRequest, ForgetRequest, Nothing),
)
"""Schemas referenced by name; all others are inlined."""


_DOCUMENT: Final[Plain] = {
    "type": "object",
    "description": "VIPs in the file format: see docs/sources/file.md. Accepted or rejected as a whole.",
    "properties": {
        "version": {"type": "integer", "const": 1},
        "vip": {"type": "array", "items": {"type": "object"}, "maxItems": 100000},
    },
    "additionalProperties": False,
}


def _schemas() -> Plain:
    """The schemas from msgspec, with all response fields required and unnamed schemas inlined."""
    listed = (list[LegacyVIP], NodeDrainRequest, BackendDrainRequest, NodeCutRequest, BackendCutRequest)
    (*_, legacy, node, backend, node_cut, backend_cut), components = msgspec.json.schema_components(
        [*_NAMED, *listed], ref_template="{name}"
    )
    names = [item.__name__ for item in _NAMED]
    for name in components.keys() & vars(schema).keys():
        # msgspec lists a dataclass's fields with defaults last, but responses have them in the order of their definition.
        properties = components[name]["properties"]
        components[name]["properties"] = {field.name: properties[field.name] for field in fields(getattr(schema, name))}

    def convert(part: Any) -> Any:
        if isinstance(part, list):
            return [convert(item) for item in part]
        if not isinstance(part, dict):
            return part
        if name := part.get("$ref"):
            return {"$ref": _REF + name} if name in names else convert(components[name])
        converted = {key: convert(value) for key, value in part.items() if key not in {"title", "default", "anyOf"}}
        if "anyOf" in part:  # null goes last, whatever the version of msgspec
            converted["oneOf"] = sorted(convert(part["anyOf"]), key=lambda item: bool(item == {"type": "null"}))
        is_answer = "properties" in converted and "additionalProperties" not in converted
        return {**converted, "required": list(converted["properties"])} if is_answer else converted

    return {
        **{name: convert(components[name]) for name in names},
        "LegacyVIPs": convert(legacy),
        "DrainRequest": {"oneOf": [convert(node_cut), convert(backend_cut)]},
        "UndrainRequest": {"oneOf": [convert(node), convert(backend)]},
        "Document": _DOCUMENT,
        "OpenAPI": {"type": "object", "required": ["openapi", "paths"]},
    }


_ERRORS: Final = {
    "400": "The request is invalid.",
    "401": "Over TCP: a token or a certificate is needed.",
    "403": "No write access, or a cross-site request.",
    "404": "The target does not exist.",
    "405": "The method is not allowed for this path.",
    "408": "The body came too slowly.",
    "409": "The request conflicts with the current state.",
    "413": "The body is too large.",
    "415": "The body has to be JSON.",
    "421": "Over TCP: unknown host name.",
    "422": "The document, or the configuration, is invalid.",
    "431": "The headers are too large.",
    "500": "Internal error.",
    "503": "Too many requests, or a timeout.",
}
_READ_ERRORS: Final = ("400", "401", "403", "405", "421", "500", "503")
_WRITE_ERRORS: Final = ("400", "401", "403", "404", "405", "408", "409", "413", "415", "421", "500", "503")


_VIPS: Final[Plain] = {
    "name": "of",
    "in": "query",
    "schema": {"type": "array", "items": {"type": "string"}},
    "description": (
        "A VIP's key, address or name, repeatable: list only these VIPs. "
        "With `since`: list them too, even if they have not changed. All listed VIPs then have connections."
    ),
}
_BACKEND: Final[Plain] = {
    "name": "backend",
    "in": "query",
    "schema": {"type": "string"},
    "description": "Such as `10.0.0.5:8080`: list only this backend, without connections. An empty value lists none.",
}
_NODE: Final[Plain] = {
    "name": "node",
    "in": "query",
    "schema": {"type": "string"},
    "description": "A node's label: list only the backends on it, without connections.",
}
_OUT: Final[Plain] = {
    "name": "out",
    "in": "query",
    "schema": {"type": "boolean"},
    "description": "Leave out backends that work and are in use.",
}
_SINCE: Final[Plain] = {
    "name": "since",
    "in": "query",
    "schema": {"type": "string"},
    "description": (
        "The `at` of an earlier response: list only VIPs changed since, without connections. An unknown value lists all."
    ),
}
_OF: Final[Plain] = {
    "name": "of",
    "in": "query",
    "schema": {"type": "array", "items": {"type": "string"}},
    "description": "A `vip` from /v1/backends, repeatable: list backends only for these services. An empty value matches none.",
}


def _errors(codes: tuple[str, ...]) -> Plain:
    body = {"application/json": {"schema": {"$ref": f"{_REF}Error"}}}
    return {code: {"description": _ERRORS[code], "content": body} for code in codes}


def _json(answer: str, description: str) -> Plain:
    return {"description": description, "content": {"application/json": {"schema": {"$ref": _REF + answer}}}}


def _get(name: str, summary: str, shape: str, *parameters: Plain) -> Plain:
    """A read route that has an ETag."""
    answer = _json(shape, "The current state.")
    answer["headers"] = {"ETag": {"schema": {"type": "string"}, "description": "Send it back as If-None-Match."}}
    unchanged = {"description": "Not modified.", "headers": answer["headers"]}
    parameter = {"name": "If-None-Match", "in": "header", "required": False, "schema": {"type": "string"}}
    return {
        "get": {
            "operationId": name,
            "summary": summary,
            "parameters": [parameter, *parameters],
            "responses": {"200": answer, "304": unchanged, **_errors(_READ_ERRORS)},
        }
    }


def _plain(name: str, summary: str, media_type: str, *, errors: tuple[str, ...] = _READ_ERRORS) -> Plain:
    answer = {"description": "The current state.", "content": {media_type: {"schema": {"type": "string"}}}}
    return {"get": {"operationId": name, "summary": summary, "responses": {"200": answer, **_errors(errors)}}}


def _post(name: str, summary: str, request: str, answer: str = "Done", *, required: bool = True) -> Plain:
    content = {"application/json": {"schema": {"$ref": _REF + request}}}
    return {
        "post": {
            "operationId": name,
            "summary": summary,
            "requestBody": {"required": required, "content": content},
            "responses": {"200": _json(answer, "Done."), **_errors(_WRITE_ERRORS)},
        }
    }


def _events() -> Plain:
    number = {"type": "integer", "minimum": 0, "maximum": 2**63 - 1}
    life = {"type": "string", "pattern": "^[0-9a-f]{16}$"}
    place = {"type": "string", "pattern": "^([0-9a-f]{16}-)?[0-9]{1,18}$"}
    answer = {
        "description": "An event stream, or a list with format=json.",
        "content": {
            "text/event-stream": {"schema": {"type": "string"}},
            "application/json": {"schema": {"$ref": f"{_REF}Events"}},
        },
    }
    return {
        "get": {
            "operationId": "events",
            "summary": "Stream or list events",
            "description": (
                "Each event has the fields id (the life and a number, for Last-Event-ID), event (its kind) and data (JSON, see "
                "the schema Event). The first event is `hello`, with {life, id, oldest, newest}. Its life identifies the run "
                "of the daemon, and the stream begins after its id. That id is the number from Last-Event-ID or since, 0 if "
                "that belongs to another life, or the newest if neither is given. `missed` has {from, to}, "
                "the numbers that are no longer kept. `bye` announces a shutdown. A keepalive comment is sent every 15 s."
            ),
            "parameters": [
                {
                    "name": "format",
                    "in": "query",
                    "schema": {"type": "string", "enum": ["stream", "json"], "default": "stream"},
                },
                {
                    "name": "brief",
                    "in": "query",
                    "schema": {"type": "string", "enum": ["true", "false"], "default": "false"},
                    "description": (
                        "Return the events that the log and the web page show: one for a host's death or return, instead of "
                        "those for each of its backends. They have their own ids and their own life."
                    ),
                },
                {"name": "since", "in": "query", "schema": number, "description": "Only events with a higher id."},
                {
                    "name": "life",
                    "in": "query",
                    "schema": life,
                    "description": "The run of the daemon that `since` belongs to.",
                },
                {
                    "name": "Last-Event-ID",
                    "in": "header",
                    "schema": place,
                    "description": "The id of the last event received. Browsers send it when they reconnect.",
                },
            ],
            "responses": {
                "200": answer,
                "304": {"description": "Not modified (format=json, If-None-Match)."},
                **_errors(_READ_ERRORS),
            },
        }
    }


def _push() -> Plain:
    path = _post("push", "Replace all VIPs of a pushed source", "Document", "Pushed")
    operation = path.pop("post")
    operation["responses"].update(_errors(("422",)))
    operation["parameters"] = [
        {
            "name": "name",
            "in": "path",
            "required": True,
            "schema": {"type": "string", "minLength": 1, "pattern": "^[A-Za-z0-9_.-]+$"},
        }
    ]
    return {"put": operation}


def _reload() -> Plain:
    path = _post("reload", "Reload the configuration", "Nothing", "Reloaded", required=False)
    path["post"]["responses"].update(_errors(("422",)))
    return path


def document() -> Plain:
    """The OpenAPI document."""
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "minuteman",
            "version": "1",
            "description": (
                "The API of the pyminuteman daemon shows and changes the state of this node and its cluster. "
                "See docs/reference/api.md."
            ),
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "security": [{}, {"token": []}],
        "paths": {
            "/healthz": _plain(
                "healthz", "Whether the daemon answers", "text/plain", errors=("403", "405", "421", "500", "503")
            ),
            "/metrics": _plain("metrics", "Prometheus metrics", "text/plain"),
            "/v1/status": _get("status", "The node, its sources, its kernel tables, its problems", "Status"),
            "/v1/members": _get("members", "All members", "Members"),
            "/v1/topology": _get("topology", "Nodes and links", "Topology"),
            "/v1/drains": _get("drains", "Drains, and the nodes that still have connections", "Drains"),
            "/v1/backends": _get(
                "backends", "VIPs with their backends, and why one is out", "Backends", _SINCE, _VIPS, _BACKEND, _NODE, _OUT
            ),
            "/v1/vips": _get("vips", "VIPs in the shape of dcos-net", "LegacyVIPs"),
            "/v1/statistics": _get("statistics", "Connections, packets and bytes", "Statistics", _OF),
            "/v1/history": _get("history", "Traffic of each VIP over the last 15 minutes", "History"),
            "/v1/events": _events(),
            "/v1/config": _get("config", "The configuration, without secrets", "Config"),
            "/v1/openapi.json": _get("openapi", "This document", "OpenAPI"),
            "/v1/drain": _post("drain", "Take a node or a backend out of service, on all nodes", "DrainRequest", "Marked"),
            "/v1/undrain": _post("undrain", "Undo a drain", "UndrainRequest", "Marked"),
            "/v1/wait": _post("wait", "Ask whether a wait of a deploy is over", "WaitRequest", "Waited"),
            "/v1/weight": _post(
                "weight", "Set a backend's weight, or restore the weight from its source", "WeightRequest", "Marked"
            ),
            "/v1/forget": _post("forget", "Forget a dead member and its claims, on all nodes", "ForgetRequest"),
            "/v1/reload": _reload(),
            "/v1/confirm": _post("confirm", "Apply a held-back plan", "ConfirmRequest"),
            "/v1/sources/{name}": _push(),
        },
        "components": {
            "schemas": _schemas(),
            "securitySchemes": {
                "token": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "Needed over TCP only. On a unix socket the kernel identifies the caller.",
                }
            },
        },
    }
