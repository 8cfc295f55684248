"""The context of all subcommands: access to the IPVS table, and confirmation prompts."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from pyminuteman.cli.exit_codes import Refused
from pyminuteman.cli.terminal import clean

if TYPE_CHECKING:  # imported lazily: few commands touch the table
    from pyminuteman.ipvs import IPVSTable, TableBackend

NOTHING_CHANGED = "nothing was changed"
_SHOWN = 20


def _kernel(netns: str | None) -> TableBackend:
    from pyminuteman.host.connections.tracked_connections import TrackingBackend  # noqa: PLC0415 - see above

    return TrackingBackend(netns)


@dataclass
class Application:
    """The subcommands' access to the kernel, clock and terminal. Tests pass their own as click's ``obj``."""

    open_backend: Callable[[str | None], TableBackend] = _kernel
    """Opens the table of a network namespace (None: this one)."""
    sleep: Callable[[float], object] = time.sleep
    clock: Callable[[], float] = time.monotonic  # noqa: TID251 - this is the driver
    interactive: bool | None = None
    """Whether questions can be asked; None: when standard input and error are terminals."""
    netns: str | None = None
    verbose: bool = False
    no_color: bool = False

    @contextmanager
    def backend(self) -> Iterator[TableBackend]:
        """Open the table backend; several :class:`IPVSTable` may use it in turn."""
        backend = self.open_backend(self.netns)
        try:
            yield backend
        finally:
            backend.close()

    @contextmanager
    def table(self) -> Iterator[IPVSTable]:
        """Open the table with an empty scope, for reading and for explicit operations."""
        from pyminuteman.ipvs import IPVSTable, Scope  # noqa: PLC0415 - see above

        with self.backend() as backend:
            yield IPVSTable(scope=Scope.services(()), backend=backend)

    @property
    def can_ask(self) -> bool:
        if self.interactive is None:
            return sys.stdin.isatty() and sys.stderr.isatty()
        return self.interactive

    def confirm(self, what: Sequence[str], question: str, *, yes: bool, if_refused: str = NOTHING_CHANGED) -> None:
        """Ask ``question`` (given without its question mark) about the lines ``what``, unless ``yes`` or there are none.

        ``if_refused`` says what a refusal leaves behind.

        Raises:
            Refused: There is no terminal, or the answer was no.
        """
        if yes or not what:
            return
        shown = [f"  {line}" for line in what[:_SHOWN]]
        if len(what) > _SHOWN:
            shown.append(f"  and {len(what) - _SHOWN} more")
        listed = "\n".join(map(clean, shown))
        if not self.can_ask:
            raise Refused(f"{question}?\n{listed}\nNo terminal to ask on: use --yes to confirm. {if_refused.capitalize()}.")
        click.echo(f"{clean(question)}?\n{listed}\n[y/N] ", err=True, nl=False)
        if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
            raise Refused(f"not confirmed; {if_refused}")


pass_application = click.make_pass_decorator(Application, ensure=True)
