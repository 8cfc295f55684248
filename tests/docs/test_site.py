"""The site of `make docs`, built from a small manual. CI builds the whole one, which takes too long for a test."""

import html
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import ROOT

pytestmark = pytest.mark.dev_tools

FILES = {
    "docs/README.md": "# Manual\n\n## Guide\n\n[First](z.md) [Names](reference/library.md) [Internals](internals/README.md)\n",
    "docs/internals/README.md": "# Internals\n\nBack to the [manual](../README.md).\n",
    "docs/z.md": "# Z\n\nSee the [figures](../benchmarks/README.md#the-run).\n\n```text\n[kept](../examples)\n```\n",
    "docs/reference/library.md": "# Names\n",
    "benchmarks/README.md": "# Figures\n\n## The run\n\nIt uses the [examples](../examples).\n",
    "examples/one.py": "answer = 42\n",
}
NAMES = """# Names

| Module | Names |
|---|---|
| `pyminuteman` | `open_node` `Backend` |
| `pyminuteman.node` | `open_node` `BlockingNode` |
| `pyminuteman.api.schema` (in part) | `Status` |
"""


def build(root: Path, changes: dict[str, str]) -> subprocess.CompletedProcess[str]:
    for name, text in (FILES | changes).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    shutil.copytree(ROOT / "tools", root / "tools")
    shutil.copy(ROOT / "docs/conf.py", root / "docs")
    return subprocess.run([sys.executable, "tools/make_site.py", "site"], cwd=root, capture_output=True, text=True, check=False)


def text_of(page: Path) -> str:
    return html.unescape(re.sub(r"<[^>]+>", "", page.read_text()))


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("manual")
    done = build(root, {"docs/reference/library.md": NAMES})
    assert (done.returncode, done.stderr) == (0, "")
    return root / "site"


def test_the_navigation_follows_the_index(site: Path) -> None:
    assert re.findall(r"toctree-l1[^>]*><a [^>]*>(\w+)", (site / "z.html").read_text()) == ["First", "Names", "Internals"]


def test_links_that_leave_the_manual_lead_to_pages(site: Path) -> None:
    assert 'href="repository/benchmarks/README.html#the-run"' in (site / "z.html").read_text()
    assert 'href="one.py.html"' in (site / "repository/examples/files.html").read_text()
    assert "answer = 42" in text_of(site / "repository/examples/one.py.html")
    assert "[kept](../examples)" in text_of(site / "z.html")


def test_the_reference_has_signatures_and_docstrings(site: Path) -> None:
    text = text_of(site / "reference/pyminuteman.node.html")
    assert re.search(r"(?<!async )set_vips\(\s*vips: ", text)
    assert "Replace this node's VIPs" in text
    assert "AbstractAsyncContextManager[Node]" in text
    assert "status() → Status" in text
    assert "endpoint: str" in text
    assert "parts_of" not in text


def test_a_type_links_to_the_right_one_of_two_classes_with_its_name(site: Path) -> None:
    page = (site / "reference/pyminuteman.node.html").read_text()
    assert '#pyminuteman.Backend"' in page
    assert '#pyminuteman.api.schema.Backend"' not in page


def test_a_colon_does_not_split_the_docstring_of_an_attribute(site: Path) -> None:
    assert "on no member: then it counts" in text_of(site / "reference/pyminuteman.html")


def test_a_broken_link_and_a_page_in_no_index_fail_the_build(tmp_path: Path) -> None:
    done = build(tmp_path, {"docs/lost.md": "# Lost\n\n[Gone](../gone.py)\n"})
    assert done.returncode == 1
    assert re.search(r"lost\.md:3: .*gone\.py", done.stderr)
    assert re.search(r"lost\.md: .*any toctree", done.stderr)
