"""Tells the cluster which addresses this host has: see :mod:`pyminuteman.controller.backends.owners`."""

from collections.abc import Iterator
from typing import Final

import trio

from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends import owners
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.host.floating.leases import LEASE_SECONDS
from pyminuteman.host.interfaces.own_addresses import read_own_addresses, watch_addresses
from pyminuteman.kv import Assign, Remove, StoreError

_REVIEW_SECONDS: Final = 30.0
_REST_SECONDS: Final = 1.0
"""Each new VIP is a change of addresses too, and there may be thousands."""
_BOOT_SECONDS: Final = 120.0
"""A second network may come up after the daemon. systemd waits this long for one."""
_STRANGER_SECONDS: Final = 3600.0
"""How long the list of a node that is no member stays. A node that has just started does not know all members yet."""


class AddressList:
    """Keeps this node's list up to date, and removes those of former members."""

    def __init__(self, runner: NodeRunner, vip_device: str) -> None:
        self._runner = runner
        self._vip_device = vip_device
        self._booted_at = trio.current_time() + _BOOT_SECONDS
        self._strangers: dict[NodeId, float] = {}
        self._problem = ""

    def problems(self) -> Iterator[tuple[str, str]]:
        if self._problem:
            yield "host", f"a drain of this node may miss backends, because {self._problem}. List theirs in node.addresses"

    async def run(self) -> None:
        await self._runner.ready.wait()
        await self._runner.store.wait_ready()
        while True:
            try:
                with watch_addresses() as changed:  # it is opened first, so that no change is missed
                    await self.publish(await trio.to_thread.run_sync(read_own_addresses, self._vip_device, LEASE_SECONDS))
                    await self.prune()
                    with trio.move_on_after(_REVIEW_SECONDS):
                        await trio.lowlevel.wait_readable(changed)
            except (OSError, StoreError) as error:
                self._problem = f"it cannot announce its host's addresses ({error})"
            await trio.sleep(_REST_SECONDS)

    async def publish(self, present: frozenset[str]) -> None:
        """List the addresses that the host has now. Raises StoreError."""
        store, controller, me = self._runner.store, self._runner.controller, self._runner.membership.me
        if me.id in controller.overrides.node_drains and trio.current_time() < self._booted_at:
            present |= controller.owners.lists.get(me.id, frozenset())
        present -= {me.endpoint.address, *me.addresses}
        if len(present) > owners.ADDRESSES_MAX:
            present &= self._runner.parts.builder.table.backend_addresses()
        key, value = owners.key_of(me.id), owners.encode(sorted(present)[: owners.ADDRESSES_MAX])
        if value != (store.read(key) or b""):
            await store.update(key, Assign(value) if value else Remove())
        self._problem = ""
        if len(present) > owners.ADDRESSES_MAX:
            self._problem = f"they use more than {owners.ADDRESSES_MAX} of its host's addresses"

    async def prune(self) -> None:
        """Remove the lists of former members. One that comes back writes its list again. Raises StoreError."""
        store, controller, now = self._runner.store, self._runner.controller, trio.current_time()
        strangers = controller.owners.lists.keys() - controller.members().keys() - controller.drained_nodes() - {store.me}
        self._strangers = {node: self._strangers.get(node, now) for node in strangers}
        for node, since in self._strangers.items():
            if now - since >= _STRANGER_SECONDS:
                await store.update(owners.key_of(node), Remove())
