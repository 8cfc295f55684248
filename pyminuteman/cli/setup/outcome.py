"""What a run of ``init`` or ``join`` has done, and how that is told to people and to programs."""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, redirect_stdout
from dataclasses import dataclass, field

from pyminuteman.cli.exit_codes import Stopped
from pyminuteman.cli.terminal import clean, out


def say(*lines: str) -> None:
    """Print lines for the user."""
    out("".join(f"{clean(line)}\n" for line in lines))


@dataclass(slots=True)
class Outcome:
    """The steps note here what they have done.

    Attributes:
        changed: Whether a file, a sysctl or the service was changed.
        running: Whether the daemon has answered and joined.
        failures: The problems without whose repair VIPs do not work. The other steps are still taken.
        token: Only for a cluster that this run has created.
    """

    changed: bool = False
    running: bool = False
    problems: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    token: str | None = None

    def problem(self, text: str) -> None:
        self.problems.append(text)
        say(f"Problem: {text}")


@contextmanager
def reported(form: str) -> Iterator[Outcome]:
    """Collect an outcome, and raise Stopped at the end if it has failures.

    The JSON is printed after an error too, because something may have changed by then.
    """
    outcome, is_ok = Outcome(), False
    try:
        with redirect_stdout(sys.stderr) if form == "json" else nullcontext():
            yield outcome
        if outcome.failures:
            raise Stopped("\n".join(["this host is not ready for VIPs. Repair this, and run it again:", *outcome.failures]))
        is_ok = True
    finally:
        if form == "json":
            problems = list(dict.fromkeys([*outcome.failures, *outcome.problems]))
            plain = {"version": 1, "ok": is_ok, "changed": outcome.changed, "running": outcome.running, "problems": problems}
            out(json.dumps({**plain, "token": outcome.token}, indent=2))
