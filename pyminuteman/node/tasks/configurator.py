"""Applies the settings that can change while a node runs: sources, policy, the kernel's options, and keys.

Everything that can fail or block comes first (:meth:`Configurator.prepare`), and the result is applied in one turn of the loop.
Only the policy's rules for removed sources outlast that turn, until their claims are withdrawn.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Final, NoReturn

import trio

from pyminuteman.config.settings import Configuration
from pyminuteman.controller.claims.sources import SourceRunner
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.controller.options import SourceConfig
from pyminuteman.kv import StoreError
from pyminuteman.membership.security.key_file import KeyEntry, load_key_entries, revoked_in
from pyminuteman.node.parts import composition as make
from pyminuteman.node.tasks import operator_sources
from pyminuteman.sources.base import Source
from pyminuteman.sources.file import FileSource, declare_complete, read_again
from pyminuteman.sources.host_names import saved_addresses
from pyminuteman.sources.host_names.this_host import introduce
from pyminuteman.vips.policy import Policy

_WITHDRAW_SECONDS: Final = 2.0
"""How long a change waits for the store to take the withdrawal of removed sources' claims."""
_RETRY_SECONDS: Final = 2.0
_READ_SECONDS: Final = 2.0


@dataclass(frozen=True, slots=True)
class Prepared:
    """A configuration, with the sources that are new in it and the keys of its file."""

    config: Configuration
    readers: Mapping[str, Source]
    keys: tuple[KeyEntry, ...]


class Configurator:
    """Configures one node. ``readers`` has the sources that exist already; the others are made from their places.

    Attributes:
        config: The effective configuration.
        readers: The sources in use, by name.
        saved_addresses: The last addresses of the host names in their files.
        kept_keys: A warning about keys that have left the file and are still accepted; empty if there are none.

    Raises:
        ConfigurationError: A source is invalid.
    """

    def __init__(
        self, config: Configuration, runner: NodeRunner, set_policy: Callable[[Policy], object], readers: Mapping[str, Source]
    ) -> None:
        self.config = config
        self.kept_keys = ""
        self.readers: dict[str, Source] = {}
        self.saved_addresses = saved_addresses.SavedAddresses(config.node.state_directory / saved_addresses.FILE_NAME)
        self._given = frozenset(readers)
        self._runner = runner
        self._set_policy = set_policy
        self._removed: tuple[SourceConfig, ...] = ()
        self._of_others: frozenset[str] = frozenset()
        self._unwithdrawn: frozenset[str] = frozenset()
        """Removed sources whose claims the store has not taken back yet. Their flags must not keep those in effect."""
        self._changed = trio.Event()
        made = {
            source.name: make.reader_of(source, config.node, runner.membership)
            for source in config.sources
            if source.name not in readers
        }
        self._set_sources({**made, **readers})

    def prepare(self, config: Configuration) -> Prepared:
        """Make the new sources, and read the keys. It blocks, changes nothing, and may run in a thread.

        Raises:
            MinutemanError: A source or the key file is invalid.
        """
        places = {source.name: source.place for source in self.config.sources}
        moved = [source for source in config.sources if places.get(source.name) != source.place]
        key_file = config.cluster.key_file
        readers = {source.name: make.reader_of(source, config.node, self._runner.membership) for source in moved}
        if key_file is None:
            return Prepared(config, readers, keys=())
        return Prepared(config, readers, keys=tuple(load_key_entries(key_file)))

    async def read_files(self, prepared: Prepared) -> list[str]:
        """Read the VIP files of the sources that stay, and describe what changed. Not every change causes an event."""
        lines: dict[str, str] = {}

        async def read(name: str, reader: FileSource) -> None:
            lines[name] = "its files are still being read"  # this stays if the deadline comes first
            if await read_again(reader):
                lines[name] = "its files have changed"
            else:
                del lines[name]

        staying = {source.name for source in prepared.config.sources} - prepared.readers.keys()
        with trio.move_on_after(_READ_SECONDS):
            async with trio.open_nursery() as nursery:
                for name, reader in self.readers.items():
                    if name in staying and isinstance(reader, FileSource):
                        nursery.start_soon(read, name, reader)
        return [f"source {name}: {line}" for name, line in sorted(lines.items())]

    def change_keys(self, prepared: Prepared) -> list[str]:
        """Install the cluster's keys, and describe what changed.

        Raises:
            MinutemanError: The keys are rejected. Nothing was changed.
        """
        if not prepared.keys:
            return []
        membership = self._runner.membership
        before = membership.me.keys
        kept = membership.change_keys([entry.key for entry in prepared.keys], revoked=revoked_in(prepared.keys))
        after = membership.me.keys
        warnings = [
            f"cluster.key_file: {key.hex()} is not in it, but is kept while other nodes use it: reload again later, "
            f"or cut them off with: minuteman keys remove {prepared.config.cluster.key_file} {key.hex()} --force"
            for key in kept
        ]
        self.kept_keys = "; ".join(warnings)
        if after == before:
            return warnings
        held = ", ".join(key.hex() for key in after)
        return [f"cluster.key_file: holding {held}; the first seals", *warnings]

    def apply(self, prepared: Prepared) -> None:
        """Apply all but the keys. It neither blocks nor fails. Await :meth:`finish` afterwards."""
        names = {source.name for source in prepared.config.sources}
        # A removed source stays permitted until its claims are withdrawn: otherwise each would be reported as refused.
        self._removed = tuple(source for source in self.config.sources if source.name not in names)
        self.config = prepared.config
        self._update_policy()
        for reader in prepared.readers.values():
            if isinstance(reader, FileSource):
                declare_complete(reader)
        self._set_sources(prepared.readers)
        for reconciler in self._runner.reconcilers.values():
            reconciler.set_options(self.config.ipvs)
        self._runner.resync()
        self._changed.set()

    async def finish(self) -> None:
        """Wait until the claims of removed sources are withdrawn, and take away their permissions."""
        if self._removed:
            with trio.move_on_after(_WITHDRAW_SECONDS) as scope:
                scope.shield = True  # a client that hangs up must not leave the wider policy in force
                await self._runner.wait_published()
            if scope.cancelled_caught:
                self._unwithdrawn |= {source.name for source in self._removed}
                self._changed.set()
            self._removed = ()
            self._update_policy()

    async def share_sources(self) -> None:
        """Tell the cluster which of our sources operators write, and let those of other nodes claim addresses as ours may."""
        store = self._runner.store
        async with trio.open_nursery() as nursery:
            nursery.start_soon(operator_sources.follow, store, operator_sources.PREFIX, self._flags_changed)
            nursery.start_soon(operator_sources.follow, store, operator_sources.LABELLED, self._flags_changed)
            nursery.start_soon(self._declare)

    def problems(self) -> Iterator[tuple[str, str]]:
        """Names that stand for a source which operators write here, and for one which they do not write on another node."""
        if self.config.policy.rules != Policy().rules:
            return  # rules go by the name alone
        readers = operator_sources.readers_of_labels(self._runner.store)
        members = self._runner.membership.members()
        for source in self.config.sources:
            if source.name not in readers or not make.is_written(source):
                continue
            node = readers[source.name]
            if node == self._runner.store.me:
                continue  # it has just changed its kind here
            other, fix = "a node that has gone", "Rename this source"
            if node is not None and node in members:
                other, fix = members[node].record.name, "Rename one of the two sources"
            text = (
                f"operators write the source {source.name} here, but on {other} that is the name of a source which may not "
                f"choose addresses, so the nodes disagree about its VIPs. {fix}"
            )
            yield "settings", text

    async def _declare(self) -> NoReturn:
        while True:
            self._changed = trio.Event()
            seconds = _RETRY_SECONDS
            with suppress(StoreError):  # the status reports a store that cannot be written
                if await self._declare_once():
                    seconds = inf
            with trio.move_on_after(seconds):
                await self._changed.wait()

    async def _declare_once(self) -> bool:
        """Return False if it must be repeated although nothing changes. Raises StoreError."""
        store = self._runner.store
        marked = operator_sources.marked_here(store)
        # A source that was Docker's under the same name keeps the claims of labels until it has been read.
        unread = {name for name, reader in self.readers.items() if reader.status.last_good_at is None}
        written = {source.name for source in self.config.sources if make.is_written(source)}
        waiting = written & marked & unread
        trusted = written - waiting
        labelled = {source.name for source in self.config.sources} - trusted
        await operator_sources.mark_labelled(store, labelled)
        no_longer_labelled = marked - labelled
        if no_longer_labelled or self._unwithdrawn:
            await self._runner.wait_published()  # the old claims must go before their source is trusted
            self._unwithdrawn = frozenset()
            self._update_policy()
        await operator_sources.declare(store, written=(trusted - {make.PROGRAM}) | self._of_others, labelled=labelled)
        return not waiting

    def _flags_changed(self) -> None:
        self._trust()
        self._changed.set()  # a flag may be lost, or overruled now, or no longer

    def _trust(self) -> None:
        names = operator_sources.trusted(self._runner.store, self._of_others)
        if names != self._of_others:
            self._of_others = names
            self._update_policy()

    def _update_policy(self) -> None:
        permitted = replace(self.config, sources=(*self.config.sources, *self._removed))
        self._set_policy(make.policy_of(permitted, self._of_others - self._unwithdrawn))
        self._runner.wake()

    def _set_sources(self, readers: Mapping[str, Source]) -> None:
        known = {**self.readers, **readers}
        self.readers = {source.name: known[source.name] for source in self.config.sources}
        runner = self._runner
        for reader in readers.values():
            introduce(reader, partial(make.member_addresses, runner.membership), self.config.node.name)
            if isinstance(reader, FileSource):  # also one that a program has made itself
                reader.name_context.saved = self.saved_addresses
                reader.doubts_new_writes = True

        def make_runner(name: str, source: Source) -> SourceRunner:
            return SourceRunner(name, source, events=runner.events, changed=runner.publish)

        before = {source.name: source for source in runner.runners}
        runner.set_sources(make.sources(self.config, readers, before=before, make_runner=make_runner, given=self._given))
