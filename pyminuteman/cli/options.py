"""Shared options. Every verb imports this module, so it must stay quick to import."""

import math
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from pyminuteman.parsing import typed

PATH: Final = click.Path(readable=False, path_type=Path)
"""A path that click does not check for readability: the code that opens it gives a better error."""


def examples(*lines: str) -> str:
    """Format example command lines as a help epilog."""
    return "\n".join(["\b", "Example:" if len(lines) == 1 else "Examples:", *(f"  {line}" for line in lines)])


dry_run = click.option("--dry-run", is_flag=True, help="Show what would be done, and change nothing.")
yes = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


def _namespace(_context: click.Context, _parameter: click.Parameter, text: str | None) -> str | None:
    """Resolve a bare name under /run/netns, unless only a local file has that name."""
    if text is None or "/" in text:
        return text
    named = Path("/run/netns", text)
    return text if Path(text).exists() and not named.exists() else str(named)


netns = click.option(
    "--netns",
    metavar="NAME|PATH",
    callback=_namespace,
    help="Work in this network namespace, such as blue; needs CAP_SYS_ADMIN.",
)


class Number(click.IntRange):
    """A whole number from ``min`` to ``max``."""

    name = "n"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return int(super().convert(value, param, ctx))
        except click.BadParameter:
            upper = "" if self.max is None else f" to {self.max}"
            self.fail(f"{value!r:.40} is not a number from {self.min}{upper}", param, ctx)


class Seconds(click.FloatRange):
    """A time: ``5``, ``5s``, ``500ms``, ``1m30s``, or ``inf`` where there is no limit."""

    name = "SECONDS"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        seconds = math.inf if value == "inf" else typed.seconds(value)
        if seconds is None:
            self.fail(f"{value!r:.40} is not a time in seconds, such as 5, 5s or 5m", param, ctx)
        return float(super().convert(seconds, param, ctx))


class WholeSeconds(Number):
    """A time without a fraction of a second: ``90`` or ``1m30s``."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        return super().convert(typed.whole_seconds(value) or value, param, ctx)


def output[Verb: Callable[..., Any]](*choices: str) -> Callable[[Verb], Verb]:
    """The ``-o`` option; the first choice is the default."""
    return click.option(
        "-o", "--output", "form", type=click.Choice(choices), default=choices[0], show_default=True, help="The output format."
    )
