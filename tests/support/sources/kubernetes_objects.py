"""Turns Services and EndpointSlices into the state of a Kubernetes source, without a server."""

import json
from typing import Any

from pyminuteman.sources.base import SourceState
from pyminuteman.sources.kubernetes.objects import read_page, read_service, read_slice
from pyminuteman.sources.kubernetes.service_vips import ServiceVIPs
from tests.support.kubernetes_clusters import Json


def as_stored(written: Json, created: str = "2026-01-01T00:00:00Z", namespace: str = "default", **more: Any) -> Json:
    """An object as a server has it."""
    return written | {"metadata": written["metadata"] | {"namespace": namespace, "creationTimestamp": created}} | more


def state_after(vips: ServiceVIPs, *items: Json, is_whole: bool = True) -> SourceState:
    """The state after the server has listed these objects or, without ``is_whole``, has reported that they changed."""
    for kind, read, take in (("Service", read_service, vips.take_services), ("EndpointSlice", read_slice, vips.take_slices)):
        body = json.dumps({"metadata": {"resourceVersion": "1"}, "items": [item for item in items if item["kind"] == kind]})
        take(read_page(body.encode(), read).updates, is_whole=is_whole)
    return vips.state()


def state_of(*items: Json) -> SourceState:
    """The state of a new source that has listed these objects."""
    return state_after(ServiceVIPs("wlc"), *items)


def backends_by_vip(state: SourceState) -> dict[str, list[str]]:
    """Each backend as ``ADDRESS:PORT*WEIGHT``."""
    return {str(vip.key): [f"{backend.key}*{backend.weight}" for backend in vip.backends] for vip in state.vips}
