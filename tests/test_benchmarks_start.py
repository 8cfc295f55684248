"""CI runs no benchmark and none of their tests, so a module that moves would break them unnoticed."""

import ast
import importlib
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import ROOT

PROGRAMS = sorted(
    {*ROOT.glob("benchmarks/*/run.py"), ROOT / "benchmarks/reconcile.py"},
)


def test_what_benchmarks_and_tools_import_from_the_checkout_exists() -> None:
    """This covers the programs that a benchmark starts later, too."""
    files = [path for folder in ("benchmarks", "tools") for path in (ROOT / folder).rglob("*.py")]
    imports = {
        (node.module, alias.name)
        for path in files
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith(("pyminuteman", "tests."))
        for alias in node.names
    }
    assert imports
    for module, name in sorted(imports):
        assert hasattr(importlib.import_module(module), name) or importlib.import_module(f"{module}.{name}")


@pytest.mark.concurrent
@pytest.mark.parametrize("program", PROGRAMS, ids=lambda path: str(path.relative_to(ROOT / "benchmarks")))
def test_a_benchmark_starts(program: Path) -> None:
    done = subprocess.run(
        [sys.executable, program, "--help"], cwd=ROOT, capture_output=True, text=True, check=False, timeout=120
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("usage:")
