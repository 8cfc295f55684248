"""The documents of the command line, beside the commands themselves."""

import importlib
import re
import sys
from types import ModuleType

import pytest

from pyminuteman.cli import exit_codes
from tests.conftest import ROOT


@pytest.fixture
def reference(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """The tool that writes it."""
    monkeypatch.syspath_prepend(str(ROOT / "tools"))
    return importlib.import_module("cli_reference")


def test_the_reference_matches_the_help(reference: ModuleType) -> None:
    assert (ROOT / "docs/reference/command-line.md").read_text() == reference.page(), (
        f"write it anew: {sys.executable} tools/cli_reference.py > docs/reference/command-line.md"
    )


def test_the_reference_has_every_exit_code(reference: ModuleType) -> None:
    codes = [value for name, value in vars(exit_codes).items() if name.isupper() and isinstance(value, int)]
    assert re.findall(r"(?m)^- \*\*(\d+)\*\*", reference.page()) == [str(code) for code in codes]
