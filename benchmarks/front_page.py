"""The figures in the project's README. Only a sound run gets there; what went wrong in another is for its page of results."""

import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from benchmarks.tables import fill

README = Path(__file__).resolve().parents[1] / "README.md"
_BUSY_PROCESSORS = 0.5  # a quarter of the two cores that the figures are measured on


def other_work(load_before: float) -> list[str]:
    """A doubt if the machine was not quiet when the run began."""
    return [f"{load_before:g} processors were busy before the run."] if load_before > _BUSY_PROCESSORS else []


def publish(readme: Path, marks: tuple[str, str], figures: Callable[[], str], doubts: Sequence[str]) -> None:
    """Write the figures between the marks. If there are doubts, leave the README as it is, and print them.

    ``figures`` is called only for a sound run, so it may rely on everything having been measured.

    Raises:
        ValueError: The README lacks the marks.
    """
    if doubts:
        print(f"{readme.name} keeps its earlier figures, so measure again.", *doubts, sep="\n  ", file=sys.stderr)
        return
    fill(readme, *marks, figures())
