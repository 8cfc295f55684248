"""Notifies the service manager (ready, reloading, stopping, watchdog) by sd_notify(3)'s protocol, without libsystemd.

Nothing here raises or blocks. The last state and status are retried until delivered.

Watchdog pings come from the event loop. trio runs every runnable task once before any runs again, so a ping shows that all
tasks get their turn; a blocked loop sends none, and the daemon is restarted.
"""

import logging
import os
import socket
import time
from array import array
from collections.abc import MutableMapping, Sequence
from contextlib import suppress
from typing import Final, Self

import trio

from pyminuteman._util.strings import parse_digits, printable
from pyminuteman._util.ticks import wait_for_tick

_MAX_STATUS_LENGTH: Final = 500
"""Characters of a status; ``systemctl status`` shows it on one line."""
_MAX_PATH_BYTES: Final = 107
"""Bytes of the address of a unix socket (``sun_path`` in unix(7), less the NUL)."""
_RETRY_SECONDS: Final = 1.0
_MAX_WATCHDOG_SECONDS: Final = 86400.0
_START_USEC: Final = 90_000_000
"""The start timeout extension after each wait: the same as the unit's whole start timeout."""

_log = logging.getLogger("pyminuteman.daemon")


class Notifier:
    """A connection to the service manager; without a manager every call does nothing.

    Args:
        address: A path, or ``@`` and the name of an abstract socket; empty: there is no manager.
        watchdog_seconds: The manager's watchdog timeout; 0 for none.
    """

    def __init__(self, address: str = "", watchdog_seconds: float = 0.0) -> None:
        self.watchdog_seconds: Final = watchdog_seconds
        self._address: str | bytes = ""
        self._socket: socket.socket | None = None
        self._state: list[str] = []
        """State lines not yet delivered."""
        self._status = self._sent_status = ""
        self._is_failing = False
        if address:
            self._open(address)

    def _open(self, address: str) -> None:
        raw = os.fsencode(address)
        if address[0] not in "/@" or len(raw) < 2 or len(raw) > _MAX_PATH_BYTES:  # noqa: PLR2004 - a sign and a name
            return  # it is neither the path nor the @name of a unix socket
        # An abstract name begins with a NUL, which an environment cannot hold; hence the @.
        self._address = b"\0" + raw[1:] if address[0] == "@" else raw
        with suppress(OSError):
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK)

    @classmethod
    def from_environment(cls, environment: MutableMapping[str, str] = os.environ) -> Self:
        """Configure from ``NOTIFY_SOCKET``, ``WATCHDOG_USEC`` and ``WATCHDOG_PID``, and unset them for child processes."""
        address = environment.pop("NOTIFY_SOCKET", "")
        microseconds = parse_digits(environment.pop("WATCHDOG_USEC", ""), max_digits=15)
        pid = environment.pop("WATCHDOG_PID", "")
        watchdog = 0.0
        if pid in {"", str(os.getpid())} and microseconds:
            watchdog = min(microseconds / 1e6, _MAX_WATCHDOG_SECONDS)
        return cls(address, watchdog)

    @property
    def has_manager(self) -> bool:
        return self._socket is not None

    def ready(self, status: str = "") -> None:
        """Report that startup, or a reload, is done."""
        self._set_state(["READY=1"], status)

    def reloading(self, status: str = "") -> None:
        """Report that a reload has begun; :meth:`ready` ends it, also when the new configuration was refused."""
        # Type=notify-reload needs the time, to distinguish the reply to its signal from an old message.
        now = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
        self._set_state(["RELOADING=1", f"MONOTONIC_USEC={now}"], status)

    def stopping(self, status: str = "") -> None:
        """Report that shutdown has begun; the process is killed after ``TimeoutStopSec``."""
        self._set_state(["STOPPING=1"], status)

    def status(self, text: str) -> None:
        """Set the line for ``systemctl status``. It is sanitised and truncated, and sent only if it changed."""
        self._status = _line(text)
        self._flush([])

    def waiting(self, why: str) -> None:
        """Report why startup is waiting, and extend its timeout. Call it periodically."""
        self._status = _line(why)
        self._flush([f"EXTEND_TIMEOUT_USEC={_START_USEC}"])

    def hold(self, name: str, descriptors: Sequence[int]) -> None:
        """Ask the manager to pass these on to the next process of this service. It ignores those that it has already."""
        self._flush(["FDSTORE=1", f"FDNAME={name}"], descriptors)

    def release(self, name: str) -> None:
        """Ask the manager to close the descriptors that it holds under this name."""
        self._flush(["FDSTOREREMOVE=1", f"FDNAME={name}"])

    async def keep(self) -> None:
        """Ping the watchdog at twice the required rate, and retry undelivered messages, until cancelled."""
        while self.has_manager:
            self._flush(["WATCHDOG=1"] if self.watchdog_seconds else [])
            if self.watchdog_seconds:
                await trio.sleep(self.watchdog_seconds / 2)
            else:
                await wait_for_tick(_RETRY_SECONDS)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _set_state(self, state: list[str], status: str) -> None:
        # A newer state replaces an undelivered one: a manager that missed the start of a reload needs only its end.
        self._state = state
        self._status = _line(status) or self._status
        self._flush([])

    def _flush(self, more: list[str], descriptors: Sequence[int] = ()) -> None:
        lines = [*self._state, *([f"STATUS={self._status}"] if self._status != self._sent_status else []), *more]
        if self._socket is None or not lines:
            return
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", descriptors))] if descriptors else []
        try:
            self._socket.sendmsg(["\n".join(lines).encode("utf-8", "replace")], rights, 0, self._address)
        except OSError as error:  # its queue is full, or it is gone, perhaps only re-executing
            if not self._is_failing:
                _log.warning("NOTIFY_SOCKET takes no message, so the service manager may restart the daemon: %s", error)
            self._is_failing = True
            return
        self._state, self._sent_status, self._is_failing = [], self._status, False


def _line(text: str) -> str:
    """Reduce a text to one line, since newlines separate the protocol's fields."""
    return printable(text)[:_MAX_STATUS_LENGTH].strip()
