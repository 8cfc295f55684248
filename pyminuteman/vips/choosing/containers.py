"""Which containers a drain or a weight belongs to. Pure.

1. An operator gives an address and a port. The order belongs to the containers that are there at that moment, wherever they
   are published later. There are several if TCP and UDP lead to different ports or containers.
2. It never applies to another container.
3. A backend that is not known as a container is covered if it has the given address, or the present one of such a container.
   A file may list a container's port too, and so does a host that has gone back to 0.10.0.
4. To end an order, the operator gives the present address of its container, or else the address at which it was given.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from pyminuteman.vips.model import Backend, BackendKey, BackendTarget, ContainerKey


@dataclass(frozen=True, slots=True)
class BoundKey(BackendKey):
    """The address and port that an operator gave, with the containers that were there."""

    containers: frozenset[ContainerKey]
    is_set_aside: bool = False
    """Whether a later order was given at that address, for something else. Both then hold."""


def bind(given: BackendKey, backends: Iterable[Backend]) -> BackendKey:
    """The key of a new order, given the backends that it means."""
    containers = frozenset(backend.container for backend in backends if backend.container and backend.key == given)
    return BoundKey(given.address, given.port, containers) if containers else given


def as_given(called: BackendKey) -> BackendKey:
    """Only the address and port."""
    return BackendKey(called.address, called.port)


def containers_of(called: BackendKey) -> frozenset[ContainerKey]:
    """Empty if the order belongs to an address or a host name."""
    return called.containers if isinstance(called, BoundKey) else frozenset()


def container_names(called: BackendKey) -> str:
    """``blue``; empty if the order belongs to no container."""
    return ", ".join(sorted({container.name for container in containers_of(called)}))


def with_containers(called: BackendKey) -> str:
    """``10.0.0.5:32768 (blue)``."""
    names = container_names(called)
    return f"{called} ({names})" if names else str(called)


def covers(called: BackendKey, keys: Collection[BackendKey], backend: Backend) -> bool:
    """Whether an order applies to a backend. ``keys`` are the addresses that it stands for at the moment."""
    if isinstance(called, BoundKey) and backend.container is not None:
        return backend.container in called.containers
    return backend.key in keys


def orders_meant(target: BackendTarget, times: Mapping[BackendTarget, float]) -> list[BackendTarget]:
    """Those among the orders with these times that an operator means by a target, the newest first."""
    vip, called = target
    newest_first = sorted((order for order in times if order[0] == vip), key=times.__getitem__, reverse=True)
    given, containers = as_given(called), containers_of(called)
    present = [(vip, key) for _, key in newest_first if key == given or containers & containers_of(key)]
    return present or [(vip, key) for _, key in newest_first if as_given(key) == given][:1]
