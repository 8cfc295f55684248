"""Reloads the configuration, and the keys and tokens that it names, while the daemon runs.

A reload is atomic: everything that can fail or block comes first, then the result is applied in one turn of the loop.
Only the policy's rules for removed sources outlast that turn, until their claims are withdrawn.
A reload that changes nothing writes nothing to the kernel or the store.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

import trio

from pyminuteman.api.options import ApiOptions
from pyminuteman.config.changes import describe_changes, in_force
from pyminuteman.config.checks import Remark
from pyminuteman.config.load import all_remarks
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.claims.sources import SourceRunner
from pyminuteman.controller.node import NodeRunner
from pyminuteman.controller.node_api import Reloaded
from pyminuteman.daemon.logs import log_remarks, start_log
from pyminuteman.errors import MinutemanError
from pyminuteman.membership import Key, load_key_file
from pyminuteman.node import composition as make
from pyminuteman.sources.base import Source
from pyminuteman.vips.policy import Policy

_WITHDRAW_SECONDS: Final = 2.0
"""How long a reload waits for the store to take the withdrawal of removed sources' claims."""


class _Renewable(Protocol):
    def renewal(self, options: ApiOptions) -> Callable[[], None]:
        """Read the API's files, and return a function that applies them."""


@dataclass(frozen=True, slots=True)
class _PendingReload:
    """A validated reload. ``loaded`` is the configuration as read; ``config`` is the part that can take effect."""

    config: Configuration
    loaded: Configuration
    remarks: tuple[Remark, ...]
    readers: dict[str, Source]
    keys: tuple[Key, ...]
    apply_api: Callable[[], None]


@dataclass(kw_only=True)
class Reloader:
    """Applies configurations to a running node.

    Attributes:
        config: The effective configuration.
        load: Reads the configuration; blocks.
        api: The API, once it is open.
    """

    config: Configuration
    load: Callable[[], Configuration]
    node: NodeRunner
    set_policy: Callable[[Policy], object]
    api: _Renewable | None = None
    _lock: trio.Lock = field(default_factory=trio.Lock)

    def begin(self) -> None:
        """Give the node its initial sources.

        Raises:
            ConfigurationError: A source is invalid.
        """
        readers = {source.name: make.reader_of(source, self.config.node) for source in self.config.sources}
        self.node.set_sources(make.sources(self.config, readers, before={}, make_runner=self._runner))

    async def reload(self) -> Reloaded:
        """Read and apply the configuration and the files that it names.

        Raises:
            MinutemanError: One of them is invalid. An event was emitted, and nothing was changed.
        """
        async with self._lock:
            try:
                pending = await trio.to_thread.run_sync(self._read)
                keys = self._change_keys(pending.keys)
            except MinutemanError as error:
                self.node.events.emit("reload", f"nothing was changed: {error}", {"error": str(error)})
                raise
            names = {source.name for source in pending.config.sources}
            removed = [source for source in self.config.sources if source.name not in names]
            # A removed source stays permitted until its claims are withdrawn: otherwise each would be reported as refused.
            self.set_policy(make.policy_of(replace(pending.config, sources=(*pending.config.sources, *removed))))
            reloaded = self._apply(pending, keys)
            if removed:
                with trio.move_on_after(_WITHDRAW_SECONDS) as scope:
                    scope.shield = True  # a client that hangs up must not leave the wider policy in force
                    await self.node.wait_published()
                self.set_policy(make.policy_of(self.config))
                self.node.wake()
            return reloaded

    def _read(self) -> _PendingReload:
        """Read and validate everything. Blocks."""
        loaded = self.load()
        config = in_force(self.config, loaded)
        places = {source.name: source.place for source in self.config.sources}
        moved = [source for source in config.sources if places.get(source.name) != source.place]
        key_file = config.cluster.key_file
        return _PendingReload(
            config,
            loaded,
            all_remarks(loaded),
            readers={source.name: make.reader_of(source, config.node) for source in moved},
            keys=() if key_file is None else tuple(load_key_file(key_file)),
            apply_api=(lambda: None) if self.api is None else self.api.renewal(config.api),
        )

    def _change_keys(self, keys: tuple[Key, ...]) -> list[str]:
        """Install the cluster keys, and describe what changed."""
        if not keys:
            return []
        membership = self.node.membership
        before = membership.me.keys
        kept = membership.change_keys(keys)
        after = membership.me.keys
        lines = (
            [] if after == before else [f"cluster.key_file: holding {', '.join(key.hex() for key in after)}; the first seals"]
        )
        return lines + [
            f"cluster.key_file: {key.hex()} is not in it, but is kept while other nodes use it: reload again later"
            for key in kept
        ]

    def _apply(self, pending: _PendingReload, keys: list[str]) -> Reloaded:
        node, config = self.node, pending.config
        # Compare with the effective configuration, not the last one read: then reverting a key works, and a pending restart
        # is reported on every reload.
        lines, restart = describe_changes(self.config, pending.loaded)
        lines += keys
        self.config = config
        start_log(config.log)
        log_remarks(pending.remarks)
        pending.apply_api()
        before = {runner.name: runner for runner in node.runners}
        node.set_sources(make.sources(config, pending.readers, before=before, make_runner=self._runner))
        for reconciler in node.reconcilers.values():
            reconciler.set_options(config.ipvs)
        node.resync()
        text = "; ".join([*lines, *(f"{line} (takes a restart)" for line in restart)])
        node.events.emit("reload", text or "read again: nothing has changed", {"changes": lines, "restart": restart})
        return Reloaded(tuple(lines), tuple(restart), tuple(map(str, pending.remarks)))

    def _runner(self, name: str, source: Source) -> SourceRunner:
        return SourceRunner(name, source, events=self.node.events, changed=self.node.publish)
