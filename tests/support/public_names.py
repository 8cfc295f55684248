"""The names that the package promises."""

import ast
import re
from pathlib import Path
from types import ModuleType

import pyminuteman
import pyminuteman.ipvs
from tests.conftest import ROOT

PACKAGE = Path(pyminuteman.__file__).parent


def reexported(module: ModuleType) -> set[str]:
    """Names imported in the form ``X as X``: what type checkers take for public."""
    tree = ast.parse(Path(str(module.__file__)).read_text())
    return {
        alias.name
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
        if alias.asname == alias.name
    }


def promised() -> dict[str, list[str]]:
    """The names that the page for programs lists, by module."""
    found: dict[str, list[str]] = {}
    page = (ROOT / "docs/reference/library.md").read_text()
    for module, names in re.findall(r"(?m)^\| `([\w.]+)`(?: \(in part\))? \| (.+?) \|", page):
        found.setdefault(module, []).extend(re.findall(r"`(\w+)`", names))
    return found
