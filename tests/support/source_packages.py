"""Packages that add a kind of source, laid out as pip installs them."""

import tomllib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from pyminuteman.sources import kinds
from tests.conftest import ROOT
from tests.support.documents import blocks


@contextmanager
def own_kinds() -> Iterator[None]:
    """Forget the kinds that are registered meanwhile."""
    with patch.dict(kinds.KINDS), patch.dict(kinds._kinds):
        yield


def install(site: Path, module: str, code: str, entry_points: Mapping[str, Mapping[str, str]]) -> None:
    (site / f"{module}.py").write_text(code)
    info = site / f"{module}-1.dist-info"
    info.mkdir()
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {module}\nVersion: 1\n")
    lines = []
    for group, entries in entry_points.items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in entries.items())]
    (info / "entry_points.txt").write_text("\n".join(lines))


def install_example(site: Path) -> None:
    """Install the source that docs/sources/your-own.md shows."""
    page = blocks(ROOT / "docs/sources/your-own.md")
    shown = {language: "\n".join(lines) for section, language, _, lines in page if "Adding a source" in section}
    install(site, "minuteman_inventory", shown["python"], tomllib.loads(shown["toml"])["project"]["entry-points"])
