"""Terminal output: data goes to standard output, messages to standard error.

Untrusted text, such as interface names and persistence engine data, is stripped of control characters (:func:`clean`).
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import IO, TYPE_CHECKING, Any

import click

from pyminuteman._util.strings import printable

if TYPE_CHECKING:
    from rich.console import Console
    from rich.progress import Progress, TaskID

Update = Callable[[str, bool], object]
"""Takes the current status text, and whether it changed enough to be logged."""

_PIECE = 1 << 15
_PROGRESS_FROM = 2000
"""Smaller plans finish too quickly to need a progress bar."""


def clean(text: str) -> str:
    """Remove line breaks, unencodable characters, and control characters other than tabs."""
    if text.isascii() and text.isprintable():
        return text
    return "\t".join(printable(part, "") for part in text.split("\t"))


def is_terminal(stream: IO[str]) -> bool:
    """Whether the stream is a terminal with cursor control."""
    return stream.isatty() and os.environ.get("TERM", "") != "dumb"


def wants_color(stream: IO[str], *, no_color: bool = False) -> bool:
    """Whether to use colour: never with ``--no-color`` or ``NO_COLOR``, otherwise with ``CLICOLOR_FORCE`` or on a terminal."""
    if no_color or os.environ.get("NO_COLOR"):
        return False
    return os.environ.get("CLICOLOR_FORCE", "0") not in {"", "0"} or is_terminal(stream)


def out(text: str, *, color: bool = False, end: str = "\n") -> None:
    """Write data to standard output, appending ``end`` unless the text is empty or already ends with it."""
    text += "" if text.endswith(end) or not text else end
    # In pieces: with PYTHONUNBUFFERED one long write to a pipe that is closed half way looks like a success.
    for start in range(0, len(text), _PIECE):
        click.echo(text[start : start + _PIECE], nl=False, color=color)


def out_json(head: Mapping[str, Any], name: str, rows: Iterable[Any]) -> None:
    """Stream the object ``head`` with ``rows`` as its last key, ``name``, without holding a large table in memory."""
    text = json.dumps(head, indent=2).removesuffix("\n}") + f',\n  "{name}": ['
    between = "\n    "
    for row in rows:
        text += between + json.dumps(row, indent=2).replace("\n", "\n    ")
        between = ",\n    "
        if len(text) > _PIECE:
            out(text, end="")
            text = ""
    out(text + ("\n  ]\n}" if between.startswith(",") else "]\n}"))


def err(lines: str | Iterable[str]) -> None:
    """Write cleaned messages to standard error. Write errors are ignored, so that they cannot abort a change halfway."""
    with contextlib.suppress(OSError):
        for line in lines.split("\n") if isinstance(lines, str) else lines:
            click.echo(clean(line), err=True)


def console(stream: IO[str], *, no_color: bool = False) -> Console:
    """A rich console on a stream."""
    from rich.console import Console  # noqa: PLC0415 - slow to import, and most verbs never draw

    return Console(file=stream, no_color=not wants_color(stream, no_color=no_color), highlight=False, markup=False)


class _Bar:
    """A progress callback that creates its bar on the first call."""

    def __init__(self, stream: IO[str], no_color: bool) -> None:
        self._stream, self._no_color = stream, no_color
        self._stack = contextlib.ExitStack()
        self._update: Callable[[int], object] | None = None

    def __call__(self, done: int, total: int) -> None:
        if self._update is None:
            from rich.progress import Progress  # noqa: PLC0415 - see console

            bar = self._stack.enter_context(
                Progress(console=console(self._stream, no_color=self._no_color), transient=True),
            )
            task = bar.add_task("applying", total=total)
            self._update = partial(_advance, bar, task)
        self._update(done)

    def close(self) -> None:
        self._stack.close()


def _advance(bar: Progress, task: TaskID, done: int) -> None:
    bar.update(task, completed=done)


@contextlib.contextmanager
def progress_bar(total: int, *, no_color: bool = False) -> Iterator[_Bar | None]:
    """Yield a ``progress`` callback; None for small plans or without a terminal."""
    if total < _PROGRESS_FROM or not is_terminal(sys.stderr):
        yield None
        return
    bar = _Bar(sys.stderr, no_color)
    try:
        yield bar
    finally:
        bar.close()


@contextlib.contextmanager
def status_line() -> Iterator[Update]:
    """A status line on standard error, redrawn in place. Without a terminal, one line per change."""
    if not is_terminal(sys.stderr):
        yield lambda text, changed: err(text) if changed else None
        return

    def draw(text: str, _changed: bool = False) -> None:
        with contextlib.suppress(OSError):
            width = os.get_terminal_size(sys.stderr.fileno()).columns - 1
            sys.stderr.write(f"\r\x1b[2K{clean(text)[:width]}")
            sys.stderr.flush()

    try:
        yield draw
    finally:
        draw("")
