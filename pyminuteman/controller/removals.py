"""How nodes tell each other that a removal is meant, so that none of them holds it back. Pure.

1. What an operator removes from a file or a pushed document is an *order*. Each node lists such sources in its entry
   ``written-sources``. That entry vanishes with the node's claims, so a store that has lost them gives no order.
2. A *confirmation* is a register ``confirmed/NODE/TIME/PART``. It says how many backends each service had left.

:mod:`pyminuteman.controller.kernel.consent` applies both to a kernel's table.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.controller.kernel.intentions import lines_of, listed_backends
from pyminuteman.ipvs import ServiceKey
from pyminuteman.kv.operations import Assign, Remove, SharedKey, SharedValue
from pyminuteman.kv.store import Store
from pyminuteman.strings import parse_digits
from pyminuteman.vips.desired import DesiredState

WRITTEN: Final = "written-sources"
CONFIRMED: Final = "confirmed/"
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


async def confirm(store: Store, services: Iterable[ServiceKey], state: DesiredState, *, at: float) -> None:
    """Let these services shrink to their size in ``state`` on all other nodes. ``at`` is in seconds of the epoch."""
    listed = listed_backends(state)
    lines = [f"{key.packed.hex()} {listed.get(key, 0)}" for key in services]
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
