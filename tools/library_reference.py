"""Writes the signatures and docstrings of all promised names as HTML, with pdoc. Usage: library_reference.py DIRECTORY."""

from __future__ import annotations

import importlib
import re
import sys
import warnings
from pathlib import Path

import pdoc
import pdoc.render

ROOT = Path(__file__).parents[1]


def promised() -> dict[str, list[str]]:
    """The names that docs/reference/library.md lists, by module."""
    found: dict[str, list[str]] = {}
    page = (ROOT / "docs/reference/library.md").read_text(encoding="utf-8")
    for module, names in re.findall(r"(?m)^\| `([\w.]+)`(?: \(in part\))? \| (.+?) \|", page):
        found.setdefault(module, []).extend(re.findall(r"`(\w+)`", names))
    return found


def main(directory: str) -> None:
    """Write a page for each module, an index, and a search index."""
    modules = promised()
    for name, names in modules.items():
        if name != "pyminuteman.api.schema":  # the promised answers are made of its other types
            vars(importlib.import_module(name))["__all__"] = names  # pdoc shows exactly these
    warnings.filterwarnings("ignore", "Error parsing type annotation")  # pdoc then shows it as it is written
    pdoc.render.configure(docformat="google", show_source=False)
    pdoc.pdoc(*modules, output_directory=Path(directory))


if __name__ == "__main__":
    main(sys.argv[1])
