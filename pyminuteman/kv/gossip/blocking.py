"""The store for programs without an event loop."""

from typing import TYPE_CHECKING, Any

from pyminuteman._util.portal.proxies import Proxy, Stream, blocking, same
from pyminuteman.addresses import NodeId
from pyminuteman.kv.gossip.trio_driver import GossipStore
from pyminuteman.kv.operations import Operation, SharedKey, SharedValue
from pyminuteman.kv.store import Changes, StoreLimits


class BlockingStore(Proxy, of=GossipStore):
    """What ``with open_store(...)`` gives: a :class:`~pyminuteman.kv.store.Store` whose methods block, for any thread."""

    me: NodeId
    limits: StoreLimits
    problem: str
    is_complete: bool
    wait_ready = blocking(GossipStore.wait_ready)
    own = same(GossipStore.own)
    get = same(GossipStore.get)
    get_all = same(GossipStore.get_all)
    entries = same(GossipStore.entries)
    shared = same(GossipStore.shared)
    metrics = same(GossipStore.metrics)
    put_own = blocking(GossipStore.put_own)
    delete_own = blocking(GossipStore.delete_own)
    change_own = blocking(GossipStore.change_own)
    leave = blocking(GossipStore.leave)

    if TYPE_CHECKING:  # the helpers would lose what a key says of its value

        def read[V: SharedValue](self, key: SharedKey[V, Any]) -> V | None: ...
        def update[V: SharedValue, C: Operation](self, key: SharedKey[V, C], *operations: C) -> V | None: ...

    else:
        read = same(GossipStore.read)
        update = blocking(GossipStore.update)

    def watch(self, prefix: str = "") -> Stream[Changes]:
        """Watch for changes under a prefix. Read the stream with ``for``; its first item is "everything"."""
        stream: Stream[Changes] = self._method(self._target.watch)(prefix)
        return stream
