"""Collects the parts of a dump independently, each with its own deadline and size limit."""

import errno
import re
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from pyminuteman._util.urls import hide_secrets
from pyminuteman.errors import MinutemanError

MAX_PART_BYTES: Final = 16 << 20
"""Size limit of one part; the manifest notes truncation."""
_URL_WITH_LOGIN: Final = re.compile(r'(?<!tcp)(?<!udp)(?<!sctp):(//[^\s"]*@[^\s"\\?#]*)')
"""A VIP's name has an @ too."""
_ABSENT_ERRNOS: Final = frozenset({errno.ENOENT, errno.ENODEV, errno.EOPNOTSUPP})


class Absent(Exception):
    """The part does not exist on this host."""


@dataclass(frozen=True, slots=True)
class Part:
    """One file of the dump. ``read`` runs in its own thread, which is abandoned at the deadline."""

    name: str
    read: Callable[[], str]
    deadline_seconds: float = 10.0


@dataclass(frozen=True, slots=True)
class PartResult:
    """The result of collecting a part.

    ``state`` is ``ok``, ``absent`` (this host has no such thing) or ``failed``; ``reason`` explains the last two.
    """

    name: str
    state: str
    reason: str = ""
    seconds: float = 0.0
    truncated: bool = False
    content: bytes = b""
    is_skipped: bool = False
    """Whether it was not asked for, because an earlier part has failed."""

    def plain(self) -> dict[str, Any]:
        """The manifest entry."""
        return {
            "name": self.name,
            "state": self.state,
            "reason": self.reason,
            "seconds": round(self.seconds, 3),
            "bytes": len(self.content),
            "truncated": self.truncated,
        }


def scrubbed(text: str) -> str:
    """Mask credentials in URLs. The daemon reveals no secrets, but other programs' rules might."""
    return _URL_WITH_LOGIN.sub(lambda match: f":{hide_secrets(match[1])}", text)


def limited(lines: Iterable[str], max_lines: int) -> Iterator[str]:
    """The first lines, followed by a note if there are more."""
    for number, line in enumerate(lines):
        if number == max_lines:
            yield f"# cut after {max_lines} lines\n"
            return
        yield line


def collect(part: Part, *, clock: Callable[[], float] = time.monotonic) -> PartResult:  # noqa: TID251 - this is the driver
    """Read a part, giving up at its deadline."""
    began = clock()
    results: list[str] = []
    errors: list[BaseException] = []

    def read() -> None:
        try:
            results.append(part.read())
        except BaseException as error:  # noqa: BLE001 - recorded in the manifest; the other parts continue
            errors.append(error)

    thread = threading.Thread(target=read, name=f"dump-{part.name}", daemon=True)
    thread.start()
    thread.join(part.deadline_seconds)
    seconds = clock() - began
    if results:
        content = scrubbed(results[0]).encode("utf-8", "replace")
        return PartResult(part.name, "ok", "", seconds, len(content) > MAX_PART_BYTES, content[:MAX_PART_BYTES])
    if not errors:
        return PartResult(part.name, "failed", f"not done within {part.deadline_seconds:g} s", seconds)
    error = errors[0]
    absent = isinstance(error, Absent) or (isinstance(error, OSError) and error.errno in _ABSENT_ERRNOS)
    known = isinstance(error, MinutemanError | OSError | Absent)
    return PartResult(part.name, "absent" if absent else "failed", str(error) if known else repr(error), seconds)
