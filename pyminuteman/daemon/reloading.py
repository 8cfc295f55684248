"""Reloads the configuration, and the keys and tokens that it names, while the daemon runs.

A reload is atomic: everything that can fail or block comes first, then the result is applied in one turn of the loop.
A reload that changes nothing writes nothing to the kernel or the store.
"""

import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Protocol

import trio

from pyminuteman._util.strings import abbreviate
from pyminuteman.api.options import ApiOptions, load_tokens, tls_context
from pyminuteman.config.changes import describe_changes, in_force
from pyminuteman.config.checks import Remark
from pyminuteman.config.load import all_remarks
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.node_api import Reloaded
from pyminuteman.daemon.logs import log_remarks, start_log
from pyminuteman.errors import MinutemanError
from pyminuteman.node.node import Parts
from pyminuteman.node.tasks.configurator import Prepared

_log = logging.getLogger("pyminuteman.daemon")


class _Renewable(Protocol):
    def renewal(self, options: ApiOptions) -> Callable[[], None]:
        """Read the API's files, and return a function that applies them."""


@dataclass(frozen=True, slots=True)
class _PendingReload:
    """A validated reload. ``loaded`` is the configuration as read; ``prepared`` has the part that can take effect."""

    prepared: Prepared
    loaded: Configuration
    remarks: tuple[Remark, ...]
    apply_api: Callable[[], None]


@dataclass(kw_only=True)
class Reloader:
    """Applies configuration files to a running node.

    Attributes:
        load: Reads the configuration; blocks.
        api: The API, once it is open.
    """

    parts: Parts
    load: Callable[[], Configuration]
    api: _Renewable | None = None
    _lock: trio.Lock = field(default_factory=trio.Lock)
    _failure: str = ""
    _pending: tuple[str, ...] = ()

    def problems(self) -> Iterator[tuple[str, str]]:
        """What the configuration asks for, and is not in effect."""
        if self._failure:
            yield "reload", f"the last reload changed nothing: {self._failure}. Correct that, and type: minuteman reload"
        if self._pending:
            yield "restart", f"{abbreviate(self._pending, separator='; ')}: to apply this, run: systemctl restart minuteman"

    async def reload(self) -> Reloaded:
        """Read and apply the configuration and the files that it names.

        Raises:
            MinutemanError: One of them is invalid. An event was emitted, and nothing was changed.
        """
        configurator = self.parts.configurator
        async with self._lock:
            try:
                pending = await trio.to_thread.run_sync(self._read)
                files = await configurator.read_files(pending.prepared)
                keys = configurator.change_keys(pending.prepared)
            except MinutemanError as error:
                self._failure = str(error)
                self.parts.runner.events.emit("reload", f"nothing was changed: {error}", {"error": str(error)})
                raise
            reloaded = self._apply(pending, [*keys, *files])
            await configurator.finish()
            await self.parts.pushes.prune()
            return reloaded

    def _read(self) -> _PendingReload:
        """Read and validate everything, and load the code of new kinds of sources. Blocks."""
        try:
            return self._validate()
        except MinutemanError:
            raise
        except Exception as error:  # after an upgrade an import can raise anything, and the daemon must go on
            _log.exception("the reload has failed")
            raise MinutemanError(f"{error}; to apply this configuration, run: systemctl restart minuteman") from error

    def _validate(self) -> _PendingReload:
        loaded = self.load()
        # New files count only after a restart, which would then fail. Only this process has the daemon's rights.
        if loaded.api.token_file is not None:
            load_tokens(loaded.api.token_file)
        tls_context(loaded.api)
        config = in_force(self.parts.configurator.config, loaded)
        prepared = self.parts.configurator.prepare(config)
        return _PendingReload(
            prepared,
            loaded,
            all_remarks(loaded),
            apply_api=(lambda: None) if self.api is None else self.api.renewal(config.api),
        )

    def _apply(self, pending: _PendingReload, other_changes: list[str]) -> Reloaded:
        events, configurator = self.parts.runner.events, self.parts.configurator
        # Compare with the effective configuration, not the last one read: then reverting a key works, and a pending restart
        # is reported on every reload.
        lines, restart = describe_changes(configurator.config, pending.loaded)
        lines += other_changes
        self._failure, self._pending = "", tuple(restart)
        start_log(pending.prepared.config.log)
        log_remarks(pending.remarks)
        pending.apply_api()
        configurator.apply(pending.prepared)
        text = "; ".join([*lines, *(f"{line} (takes a restart)" for line in restart)])
        events.emit("reload", text or "read again: nothing has changed", {"changes": lines, "restart": restart})
        return Reloaded(tuple(lines), tuple(restart), tuple(map(str, pending.remarks)))
