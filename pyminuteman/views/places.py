"""Finds the backends that a drain or a weight stands for. Pure."""

from __future__ import annotations

from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.vips.choosing.containers import covers
from pyminuteman.vips.choosing.host_names import keys_of
from pyminuteman.vips.model import Backend
from pyminuteman.vips.resolution import BackendTarget, Resolution


def places_of(observation: Observation, target: BackendTarget) -> list[tuple[Resolution, Backend]]:
    """A backend behind each of the VIPs that are meant. A host name means the backends at all of its addresses."""
    only, called = target
    resolutions = observation.desired.resolutions
    keys = keys_of(called, (resolution.vip for resolution in resolutions.values()))
    meant = (resolution for vip, resolution in resolutions.items() if only in {None, vip})
    return [
        (resolution, backend) for resolution in meant for backend in resolution.vip.backends if covers(called, keys, backend)
    ]
