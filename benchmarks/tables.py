"""Markdown tables, and the places in pages that they are written into."""

import argparse
import json
import math
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any


def number(value: float | None) -> str:
    """Round to three significant digits. None means not measured, and infinity means that it never happened."""
    if value is None:
        return "-"
    if math.isinf(value):
        return "never"
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if abs(rounded) >= 100 else f"{rounded:g}"


def table(heading: Iterable[str], rows: Iterable[Iterable[str]], *, align_right: bool = True) -> str:
    heading = list(heading)
    rule = "|---:" if align_right else "|---"
    lines = ["| " + " | ".join(heading) + " |", "|---" + rule * (len(heading) - 1) + "|"]
    return "\n".join([*lines, *("| " + " | ".join(row) + " |" for row in rows)])


def fill(page: Path, begin: str, end: str, text: str) -> None:
    """Replace what is between two marks.

    Raises:
        ValueError: the page has not each of them once, in that order: what was measured would be lost unseen.
    """
    before, mark, rest = page.read_text().partition(begin)
    _, closing, after = rest.partition(end)
    if not mark or not closing or begin in rest or end in after:
        raise ValueError(f"{page} has not one place between {begin} and {end}")
    page.write_text(f"{before}{begin}\n\n{text}\n{end}{after}")


def write_page(page: Path, title: str, command: str, text: str) -> None:
    """Write a page of results, which lies in ``results/`` beside the README that describes its method."""
    page.write_text(
        f"# {title}\n\nThis page is written by `{command}`. The [README](../README.md) describes the method.\n\n{text}"
    )


def keep(results: Path, data: dict[str, Any]) -> None:
    """Write what a run has found, from which its report can be written again."""
    results.parent.mkdir(exist_ok=True)
    results.write_text(json.dumps(data, separators=(",", ":")) + "\n")


def report(results: Path, markdown: Callable[[dict[str, Any]], str], save: Callable[[dict[str, Any]], None]) -> int:
    """The command line of a report: the figures of the last run as markdown, on standard output or into the pages."""
    parser = argparse.ArgumentParser(description="Write the figures of the last run as markdown.")
    parser.add_argument("--save", action="store_true", help="write the page in results/ instead of printing it")
    parser.add_argument("--results", type=Path, default=results, help="default %(default)s")
    options = parser.parse_args()
    data = json.loads(options.results.read_text())
    if options.save:
        save(data)
    else:
        print(markdown(data))
    return 0
