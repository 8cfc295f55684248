"""Rules of the package's structure that its layers (``.importlinter``) do not say."""

from __future__ import annotations

import ast
import tokenize
from pathlib import Path

import pytest

from tests.conftest import ROOT

PACKAGE = ROOT / "pyminuteman"
IMPURE = {"asyncio", "cffi", "select", "subprocess", "threading", "time", "trio"}
_BLANK = {tokenize.COMMENT, tokenize.NL}


def _imports(path: Path) -> set[str]:
    found: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            found.update(alias.name.split(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            found.add(node.module.split(".")[0])
    return found


def _docstring(path: Path) -> str:
    with tokenize.open(path) as file:  # parsing all modules would take each worker a second
        first = next(token for token in tokenize.generate_tokens(file.readline) if token.type not in _BLANK)
    return first.string if first.type == tokenize.STRING else ""


PURE = [path for path in sorted(PACKAGE.rglob("*.py")) if "Pure" in _docstring(path)]


@pytest.mark.parametrize("path", PURE, ids=lambda path: str(path.relative_to(PACKAGE)))
def test_a_module_that_calls_itself_pure_touches_no_clock_thread_or_c(path: Path) -> None:
    assert not _imports(path) & IMPURE


def test_most_decisions_are_pure() -> None:
    assert len(PURE) > 100, "the word that the rule above and the coverage of `make test` go by"
