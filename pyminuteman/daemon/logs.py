"""The log: text or JSON lines on standard error."""

import json
import logging
import os
import sys
import time
from collections.abc import Iterable
from typing import Final, Literal

from pyminuteman._system.output import queue_output
from pyminuteman.config.checks import Remark
from pyminuteman.config.settings import LogConfig

_log = logging.getLogger("pyminuteman.daemon")

_PRIORITIES: Final = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6))
"""Syslog priorities (RFC 5424), which the journal reads from a ``<N>`` prefix (sd-daemon(3))."""
_CONTROL: Final = {code: f"\\x{code:02x}" for code in (*range(32), 127, *range(128, 160))}
"""Escapes for control characters, so that a name or label cannot break a line or control a terminal."""


class _Text(logging.Formatter):
    """One line per record; tracebacks are escaped too."""

    def __init__(self, *, journal: bool) -> None:
        super().__init__("%(levelname)s %(message)s" if journal else "%(asctime)s %(levelname)s %(message)s")
        self._journal = journal

    def format(self, record: logging.LogRecord) -> str:
        line = super().format(record).translate(_CONTROL)
        if not self._journal:
            return line
        priority = next((number for level, number in _PRIORITIES if record.levelno >= level), 7)
        return f"<{priority}>{line}"


class _Json(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        plain = {
            "time": time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created)) + f".{int(record.msecs):03d}Z",
            "level": record.levelname.lower(),
            "message": record.getMessage(),
        }
        if (event := getattr(record, "event", "")) != "":
            plain["event"] = event
        if record.exc_info:
            plain["traceback"] = self.formatException(record.exc_info)
        return json.dumps(plain)


def start_log(config: LogConfig) -> None:
    """Log to standard error, through a queue so that a slow reader cannot block the daemon."""
    queue_output()
    form: Literal["auto", "text", "json", "journal"] = config.format
    if form == "auto":
        form = "journal" if os.environ.get("JOURNAL_STREAM") else "text"
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_Json() if form == "json" else _Text(journal=form == "journal"))
    log = logging.getLogger("pyminuteman")
    log.handlers[:] = [handler]
    log.propagate = False
    log.setLevel(config.level.upper())


def log_remarks(remarks: Iterable[Remark]) -> None:
    """Log configuration warnings."""
    for remark in remarks:
        _log.warning("configuration: %s", remark)
