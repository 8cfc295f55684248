"""CI runs few of the benchmarks, so a module that moves would break the others unnoticed."""

from __future__ import annotations

import ast
import importlib

from tests.conftest import ROOT


def test_what_benchmarks_and_tools_import_from_the_package_exists() -> None:
    files = [path for folder in ("benchmarks", "tools") for path in (ROOT / folder).rglob("*.py")]
    imports = {
        (node.module, alias.name)
        for path in files
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("pyminuteman")
        for alias in node.names
    }
    assert imports
    for module, name in sorted(imports):
        assert hasattr(importlib.import_module(module), name) or importlib.import_module(f"{module}.{name}")
