"""Recognises the addresses that a host name has just left. Pure.

A source lists them as backups beside the name's present addresses: see :mod:`pyminuteman.sources.host_names.name_moves`. No
file can say that, because all addresses of one name and port share their settings.
"""

from collections.abc import Collection, Container, Iterable, Mapping

from pyminuteman.vips.model import Backend, BackendKey


def ordinary_names(backends: Iterable[Backend]) -> set[BackendKey]:
    """The host names, with their ports, of those backends that are no backups."""
    keys = (backend.named_key for backend in backends if not backend.backup)
    return {key for key in keys if key is not None}


def is_former_address(backend: Backend, names: Container[BackendKey | None]) -> bool:
    """Whether the backend is a former address of one of these :func:`ordinary_names`."""
    return backend.backup and backend.named_key in names


def arrivals(backends: Collection[Backend], before: Mapping[BackendKey, bool]) -> dict[BackendKey, bool]:
    """For each backend with a name, whether it came when that name moved. ``before`` is the last result for the same VIP."""
    names = ordinary_names(backends)
    moving = {backend.named_key for backend in backends if is_former_address(backend, names)}
    found = {}
    for backend in backends:
        if backend.named_key not in names:
            continue
        if backend.key in before:
            found[backend.key] = before[backend.key]
        else:
            found[backend.key] = backend.named_key in moving
    return found
