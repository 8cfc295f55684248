"""The daemon's signal handling."""

import json
import logging
import signal
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

import trio

from pyminuteman.daemon.notify import Notifier
from pyminuteman.daemon.reloading import Reloader
from pyminuteman.errors import MinutemanError
from pyminuteman.node.node import Parts

SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGPWR)
_log = logging.getLogger("pyminuteman.daemon")


class SignalHandler:
    """Signal handling: HUP reloads, USR1 logs the state, TERM and INT stop the daemon, USR2 leaves the cluster and stops it.

    PWR stops it because its host is shutting down. During startup, or on a second stop signal, ``at_once`` is cancelled. The
    first TERM beside USR2 or PWR does not count as a second signal, because service managers send one.

    Attributes:
        leaves: Whether the daemon is leaving the cluster for good.
        host_shuts_down: Whether the backends on its host are about to stop.
    """

    def __init__(self, notifier: Notifier, at_once: trio.CancelScope) -> None:
        self.leaves = False
        self.host_shuts_down = False
        self._notifier = notifier
        self._at_once = self._end = at_once
        self._is_stopping = False
        self._reloader: Reloader | None = None

    def started(self, reloader: Reloader, end: trio.CancelScope) -> None:
        """Mark startup as complete: a stop signal now cancels ``end``, for an orderly shutdown."""
        self._reloader, self._end = reloader, end

    async def run(self, signals: AsyncIterator[int]) -> None:
        """Handle signals until cancelled."""
        async for number in signals:
            match number:
                case signal.SIGHUP | signal.SIGUSR1:
                    await self._reload_or_log(self._reloader, number)
                case signal.SIGPWR:
                    self.host_shuts_down = True
                    self._notifier.stopping()
                    self._end.cancel()
                case _ if self._is_stopping:
                    self._at_once.cancel()
                case _:
                    self.leaves |= number == signal.SIGUSR2
                    self._is_stopping = number != signal.SIGUSR2
                    self._notifier.stopping()
                    self._end.cancel()

    async def _reload_or_log(self, reloader: Reloader | None, number: int) -> None:
        if reloader is None:
            _log.warning("%s changes nothing: the daemon has not started yet", signal.Signals(number).name)
        elif number == signal.SIGUSR1:
            _log_state(reloader.parts)
        else:
            self._notifier.reloading()
            with suppress(MinutemanError):  # already reported as an event
                await reloader.reload()
            self._notifier.ready()


def _log_state(parts: Parts) -> None:
    node = parts.runner
    kernels = {name: reconciler.status for name, reconciler in node.reconcilers.items()}
    state = {name or "host": [status.services, status.destinations, status.error] for name, status in kernels.items()}
    _log.warning("state: %s", json.dumps({"vips": len(node.state.resolutions), "kernel": state}))
