"""How nodes tell each other that a removal is meant, so that none of them holds it back. Pure.

1. What an operator removes from a file or a pushed document is an *order*. Each node lists such sources in its entry
   ``written-sources``. That entry vanishes with the node's claims, so a store that has lost them gives no order.
2. A *confirmation* is a register ``confirmed/NODE/TIME/PART``. It says how many backends each service had left.
3. A node that holds a removal back says so in its entry ``held-back``, so that it can be confirmed on a host that does not. The
   first line describes the loss, and the others are those of the confirmation that would release it.

:mod:`pyminuteman.controller.kernel.consent` applies orders and confirmations to a kernel's table.
"""

from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Final

from pyminuteman._util.strings import parse_digits
from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import WRITTEN
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.controller.kernel.intentions import HeldElsewhere, lines_of, listed_backends, read_sizes
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.planning.shrinkage import FormerSizes, Shrinkage
from pyminuteman.kv.operations import Assign, Remove, SharedKey, SharedValue
from pyminuteman.kv.store import Store
from pyminuteman.vips.table.desired import DesiredState

CONFIRMED: Final = "confirmed/"
HELD_BACK: Final = "held-back"
_TEXT_MAX: Final = 200
_KEPT_SECONDS: Final = 30 * 86_400
"""A host that was away for longer, without a reboot, needs a confirmation of its own."""
_SERVICES_IN_A_PART: Final = 500
"""About half of the store's default limit on a shared value."""


def written_entry(sources: Iterable[SourceSnapshot], before: bytes) -> dict[str, bytes]:
    """This node's entry, if it needs one. ``before`` is its last value, which may be from before a restart."""
    names = []
    for source in sources:
        is_read = source.state is not None and None not in source.state.unknown
        # An unread source says nothing. But if the store still has our entry, it also has the claims that stand in for it.
        if source.gives_orders and (is_read or source.name in lines_of(before)):
            names.append(source.name)
    return {WRITTEN: "\n".join(names).encode()} if names else {}


def sizes_after(loss: Shrinkage, state: DesiredState) -> dict[ServiceKey, int]:
    """How many backends each service has left if this loss is applied."""
    listed = listed_backends(state)
    return {key: listed.get(key, 0) for key, _ in loss.losses}


def _lines(sizes: Mapping[ServiceKey, int]) -> list[str]:
    return sorted(f"{key.packed.hex()} {size}" for key, size in sizes.items())


def held_entry(loss: Shrinkage | None, state: DesiredState) -> dict[str, bytes]:
    """This node's entry, if it holds a loss back. All nodes may hold the same one, so it names a limited number of services."""
    if loss is None:
        return {}
    lines = _lines(sizes_after(loss, state))[:_SERVICES_IN_A_PART]
    return {HELD_BACK: "\n".join([str(loss), *lines]).encode()}


def sizes_entry(sizes: FormerSizes) -> bytes:
    """The value from which :func:`read_sizes` gets these sizes, for the same services that :func:`held_entry` names."""
    lines = _lines({ServiceKey.from_packed(packed): size for packed, size in sizes.items()})
    return "\n".join(lines[:_SERVICES_IN_A_PART]).encode()


def held_elsewhere(entries: Mapping[NodeId, bytes], me: NodeId, own: Shrinkage | None) -> HeldElsewhere | None:
    """What other nodes hold back, unless a confirmation of this node's ``own`` loss would release it too."""
    covered = set() if own is None else {key for key, _ in own.losses}
    by_entry: dict[bytes, list[NodeId]] = {}
    for node in sorted(entries.keys() - {me}):
        by_entry.setdefault(entries[node], []).append(node)
    losses: dict[NodeId, str] = {}
    sizes: dict[ServiceKey, int] = {}
    for entry, nodes in by_entry.items():
        asked = read_sizes(entry)
        if asked.keys() <= covered:
            continue
        losses |= dict.fromkeys(nodes, lines_of(entry)[0][:_TEXT_MAX])
        for key, size in asked.items():
            sizes[key] = min(size, sizes.get(key, size))
    if not losses:
        return None
    identity = blake2b("\n".join(_lines(sizes)).encode(), digest_size=8).hexdigest()
    return HeldElsewhere(identity, losses, sizes)


async def confirm(store: Store, sizes: Mapping[ServiceKey, int], *, at: float) -> None:
    """Let services shrink to these sizes on all other nodes. ``at`` is in seconds of the epoch."""
    lines = _lines(sizes)
    for first in range(0, len(lines), _SERVICES_IN_A_PART):
        part = "\n".join(lines[first : first + _SERVICES_IN_A_PART])
        await store.update(SharedKey.register(f"{CONFIRMED}{store.me}/{int(at * 1000)}/{first}"), Assign(part.encode()))
    for key in store.shared(CONFIRMED):
        milliseconds = parse_digits(key.name.split("/")[-2]) or 0
        if milliseconds / 1000 < at - _KEPT_SECONDS:
            await store.update(key, Remove())


def read_confirmations(shared: Mapping[SharedKey, SharedValue], me: NodeId) -> dict[str, bytes]:
    """Those of other nodes. On this one, the operator has chosen which of its network namespaces to confirm."""
    own = f"{CONFIRMED}{me}/"
    return {key.name: value for key, value in shared.items() if isinstance(value, bytes) and not key.name.startswith(own)}
