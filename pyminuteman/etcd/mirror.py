"""A local copy of an etcd prefix, kept up to date by a watch.

1. The copy is never partial: one read fills it, and it then follows the history without gaps. If changes were compacted away or
   the cluster was rebuilt, it is reread and the differences are reported as changes.
2. A watch that is silent for ``idle_seconds`` is reopened, in case the connection is dead.
3. A cluster that is restored or rebuilt at the same URLs has the same id, and its revision may have caught up. So whenever a
   watch is reopened, a sample of the copy is compared with what etcd had at the copy's revision.
4. A prefix that is larger than the sample is reread after an outage. Every prefix is reread every ``audit_seconds``.

Errors go to the caller, which backs off and calls ``follow`` again; the copy is kept meanwhile.
"""

from collections.abc import Callable
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman.etcd.client import EtcdClient
from pyminuteman.etcd.contents import PrefixContents
from pyminuteman.etcd.errors import EtcdAnswerInvalid, EtcdCompacted, EtcdError
from pyminuteman.etcd.messages import Header, WatchAnswer, prefix_end

KEYS_MAX: Final = 1_000_000
"""Keys under one prefix."""
BYTES_MAX: Final = 512 << 20
"""Bytes of keys and values under one prefix."""
_SAMPLE_KEYS: Final = 100
"""An idle mirror reads these once a minute, so they should be no more than some tens of kilobytes."""
_COMPACTIONS_APART_SECONDS: Final = 0.5
"""A server or proxy that calls every revision compacted would otherwise be asked without a pause."""


class PrefixMirror:
    """A mirror of an etcd prefix.

    Attributes:
        contents: The copy.
        readings: Number of full reads.
        watches: Number of watches opened.
        compactions: Number of watches lost to compaction.
    """

    def __init__(
        self,
        client: EtcdClient,
        prefix: bytes,
        random: Random,
        *,
        most_keys: int = KEYS_MAX,
        most_bytes: int = BYTES_MAX,
        idle_seconds: float = 60.0,
        audit_seconds: float = 1800.0,
        is_refillable: bool = False,
    ) -> None:
        """Start empty; ``random`` staggers the audits of different nodes.

        With ``is_refillable``, every broken watch counts as an outage, because a proxy may hide that etcd was replaced.
        """
        self.contents = PrefixContents()
        self.readings = self.watches = self.compactions = 0
        self._client = client
        self._prefix = prefix
        self._random = random
        self._max_keys = most_keys
        self._max_bytes = most_bytes
        self._idle_seconds = idle_seconds
        self._audit_seconds = audit_seconds
        self._is_refillable = is_refillable
        self._audit_at = 0.0
        """Time of the next full read, on trio's clock."""

    async def follow(self, tell: Callable[[set[bytes]], object]) -> NoReturn:
        """Keep the copy up to date. Call ``tell`` with the changed keys, and with an empty set whenever a watch opens.

        Raises:
            EtcdError: The read or the watch failed.
        """
        resume_at = 0.0
        while True:
            is_fresh = self.contents.revision == 0 or trio.current_time() >= self._audit_at
            if is_fresh:
                await self._read(tell)
            watches = self.watches
            try:
                await self._watch(tell, is_fresh=is_fresh)
            except EtcdCompacted:
                self.compactions += 1
                await trio.sleep_until(resume_at)
                resume_at = trio.current_time() + _COMPACTIONS_APART_SECONDS
                if not await self._is_unchanged():
                    self._audit_at = 0.0
            except EtcdAnswerInvalid:  # such as a message that is too long: it would come again
                self._audit_at = 0.0
                raise
            except EtcdError:
                is_outage = self.watches == watches  # a watch that opened may only have been cut by a proxy
                if (is_outage or self._is_refillable) and len(self.contents) > _SAMPLE_KEYS:
                    self._audit_at = 0.0
                raise

    async def _read(self, notify: Callable[[set[bytes]], object]) -> None:
        self.contents.expect_read()
        items, revision, cluster_id = await self._client.read_prefix(
            self._prefix, most_keys=self._max_keys, most_bytes=self._max_bytes
        )
        self.readings += 1
        self._audit_at = trio.current_time() + self._audit_seconds * self._random.uniform(0.75, 1.25)
        notify(self.contents.replace(items, revision, cluster_id))

    async def _is_unchanged(self) -> bool:
        """Check whether the copy is still current and, if so, advance its revision.

        By default etcd reports progress every ten minutes, but it may be compacted every five. If no key is newer and the count
        is the same, nothing has changed. That query is small, while a full read may be megabytes.
        """
        contents, prefix = self.contents, self._prefix
        count, revision = len(contents), contents.revision  # saved first: our own writes may change them
        newer = await self._client.range(prefix or b"\0", prefix_end(prefix), limit=1, changed_from=revision + 1)
        if newer.items or newer.count != count or self._is_other_history(newer.header):
            return False
        contents.follow((), newer.header.revision)
        return True

    async def _watch(self, notify: Callable[[set[bytes]], object], *, is_fresh: bool) -> None:
        """Follow one watch until it goes idle or a full read is due."""
        async with self._client.watch(self._prefix, self.contents.revision + 1) as (watch, first_message):
            self.watches += 1
            if not is_fresh and not await self._can_resume(first_message.header):
                self._audit_at = 0.0
                return
            notify(set())
            message: WatchAnswer | None = first_message
            while message is not None and trio.current_time() < self._audit_at:
                if message.events:
                    # The header may be ahead of the events of a watcher that is catching up.
                    notify(self.contents.follow(message.events, message.events[-1].revision))
                elif not message.created:
                    self.contents.follow((), message.header.revision)
                message = None
                with trio.move_on_after(self._idle_seconds):
                    message = await watch.receive()

    async def _can_resume(self, header: Header) -> bool:
        """Whether etcd's history agrees with the copy in the number of keys, the first keys and the newest key."""
        if self._is_other_history(header):
            return False
        contents, prefix = self.contents, self._prefix
        first = await self._client.range(prefix or b"\0", prefix_end(prefix), limit=_SAMPLE_KEYS, revision=contents.revision)
        if first.count != len(contents):
            return False
        if any(contents.get(item.key) != item for item in first.items):
            return False
        if not first.more:
            return True
        newest = max(contents.values(), key=lambda item: item.mod_revision)
        found = await self._client.range(newest.key, revision=contents.revision)
        return found.items == (newest,)

    def _is_other_history(self, header: Header) -> bool:
        """Detect a rebuilt cluster. A lagging member looks the same, which costs one needless read."""
        return header.cluster_id != self.contents.cluster_id or header.revision < self.contents.revision
