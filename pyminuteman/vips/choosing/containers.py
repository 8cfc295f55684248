"""Which containers a drain or a weight belongs to. Pure.

1. An operator gives an address and a port. The order belongs to the containers that are there at that moment, wherever they
   are published later. There are several if TCP and UDP lead to different ports or containers.
2. It applies to another container only at a fixed port: one that an operator, and not the engine, had chosen for a container
   of rule 1. A later order at such a port replaces it, except for a container that runs elsewhere by then.
3. A backend that is not known as a container is covered if it has the given address, or the present one of such a container.
   A file may list a container's port too.
4. To end an order, the operator gives the present address of its container, one of its fixed ports, or else the address at
   which it was given.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace

from pyminuteman.vips.model import Backend, BackendKey, BackendTarget, ContainerKey


@dataclass(frozen=True, slots=True)
class BoundKey(BackendKey):
    """The address and port that an operator gave, with the containers that were there."""

    containers: frozenset[ContainerKey]
    is_set_aside: bool = False
    """Whether a later order was given at that address, for something else. Both then hold."""
    fixed_ports: frozenset[BackendKey] = frozenset()
    """If the given port is a fixed one: that, and the same containers' fixed ports of the other family."""


def bind(given: BackendKey, backends: Iterable[Backend]) -> BackendKey:
    """The key of a new order, given the backends that it means."""
    containers = frozenset(backend.container for backend in backends if backend.container and backend.key == given)
    return BoundKey(given.address, given.port, containers) if containers else given


def with_fixed_ports(called: BackendKey, backends: Iterable[Backend]) -> BackendKey:
    """Complete the key of a new order, given the backends that it covers at all its addresses."""
    fixed = frozenset(backend.key for backend in backends if backend.has_fixed_port)
    if isinstance(called, BoundKey) and as_given(called) in fixed:
        return replace(called, fixed_ports=fixed)
    return called


def fixed_ports_of(called: BackendKey) -> frozenset[BackendKey]:
    """The addresses and ports at which an order for containers also covers any other container."""
    return called.fixed_ports if isinstance(called, BoundKey) else frozenset()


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
    """``10.0.0.5:32768 (blue)``. A fixed port may have another container by now, so it stands alone."""
    names = "" if fixed_ports_of(called) else container_names(called)
    return f"{called} ({names})" if names else str(called)


def covers(called: BackendKey, keys: Collection[BackendKey], backend: Backend) -> bool:
    """Whether an order applies to a backend. ``keys`` are the addresses that it stands for at the moment."""
    if isinstance(called, BoundKey) and backend.container is not None:
        return backend.container in called.containers or backend.key in called.fixed_ports
    return backend.key in keys


def orders_meant(target: BackendTarget, times: Mapping[BackendTarget, float]) -> list[BackendTarget]:
    """Those among the orders with these times that an operator means by a target, the newest first."""
    vip, called = target
    newest_first = sorted((order for order in times if order[0] == vip), key=times.__getitem__, reverse=True)
    given = as_given(called)
    present = [(vip, key) for _, key in newest_first if _is_present(key, called)]
    return present or [(vip, key) for _, key in newest_first if as_given(key) == given][:1]


def _is_present(order: BackendKey, called: BackendKey) -> bool:
    """Whether an order applies to what an operator's address stands for now."""
    given = as_given(called)
    if order == given or given in fixed_ports_of(order):
        return True
    return not containers_of(called).isdisjoint(containers_of(order))
