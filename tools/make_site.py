"""Builds the manual as a site, with search and the library's reference. Any warning fails the build.

The pages are plain Markdown, so Sphinx reads a copy to which this adds what only a site needs:

- The navigation lists the pages in the order in which the two indexes link to them.
- Whatever a page links to outside of docs/ becomes a page below repository/, so the site needs neither checkout nor network.
- Each public module gets a page.
"""

import argparse
import gc
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Final

import library_reference
from sphinx.cmd.build import build_main

ROOT: Final = Path(__file__).resolve().parents[1]
DOCS: Final = ROOT / "docs"
INDEXES: Final = (DOCS / "README.md", DOCS / "internals/README.md")
LIBRARY: Final = DOCS / "reference/library.md"
_PICTURES: Final = {".png", ".svg"}
_LANGUAGES: Final = {".c": "c", ".h": "c", ".json": "json", ".py": "python", ".sh": "sh", ".toml": "toml", ".yaml": "yaml"}
_BLOCK_OR_LINK: Final = re.compile(r"(?ms)^ *```.*?^ *```$|(?<=\]\()(?![a-z]+:)(?P<path>[^)#\s]+)")
_LINK_TO_PAGE: Final = re.compile(r"\[([^]]+)\]\(([^):]+\.md)\)")


def place_of(path: Path) -> Path:
    """Where a file or folder of the repository is among the site's sources."""
    if path == INDEXES[0]:
        return Path("index.md")
    place = path.relative_to(DOCS) if path.is_relative_to(DOCS) else "repository" / path.relative_to(ROOT)
    if path.is_dir():
        return place / "files.md"
    return place if path.suffix in {".md", *_PICTURES} else place.with_name(f"{place.name}.md")


def collect(sources: Path) -> None:
    """Copy the manual's pages, and everything that links lead to from there."""
    waiting = set(DOCS.rglob("*.md"))
    while waiting:
        path = waiting.pop()
        copy = sources / place_of(path)
        if copy.exists():
            continue
        copy.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix in _PICTURES:
            shutil.copyfile(path, copy)
            continue
        text, targets = _relinked(_markdown(path), path)
        copy.write_text(text, encoding="utf-8")
        waiting |= targets


def _markdown(path: Path) -> str:
    if path.suffix != ".md":
        return f"---\norphan: true\nnosearch: true\n---\n# `{path.relative_to(ROOT)}`\n\n{_listing(path)}"
    text = path.read_text(encoding="utf-8")
    if path in INDEXES:
        return text + _navigation(text, path)
    if path == LIBRARY:
        return library_reference.with_links(text) + _toctree("Modules", list(library_reference.promised(text)))
    if not path.is_relative_to(DOCS):
        return f"---\norphan: true\n---\n{text}"  # unlike a page of the manual, it need not be in an index
    return text


def _listing(path: Path) -> str:
    """The files of a folder, or the text of a file."""
    if path.is_dir():
        names = sorted(child.name for child in path.iterdir() if child.name != "__pycache__" and child.suffix != ".so")
        return "".join(f"- [`{name}`]({path.name}/{name})\n" for name in names if not name.startswith("."))
    # Sphinx takes one leading slash for the top of its sources, so a path in the file system needs two.
    return f"```{{literalinclude}} /{path}\n:language: {_LANGUAGES.get(path.suffix, 'none')}\n```\n"


def _relinked(text: str, page: Path) -> tuple[str, set[Path]]:
    """The text with links that work in the site, and the files that they lead to."""
    targets = set()

    def relink(found: re.Match[str]) -> str:
        if not found["path"]:
            return found[0]
        target = (page.parent / found["path"]).resolve()
        if not target.exists():
            return found[0]  # Sphinx reports it, with its line
        targets.add(target)
        return os.path.relpath(place_of(target), place_of(page).parent)

    return _BLOCK_OR_LINK.sub(relink, text), targets


def _navigation(text: str, index: Path) -> str:
    """A group in the sidebar for each section of an index, with the whole pages that it links to."""
    groups = []
    for heading, section in re.findall(r"(?ms)^## (.+?)\n(.*?)(?=^## |\Z)", text):
        links = _LINK_TO_PAGE.findall(section)
        groups.append(_toctree(heading, [f"{title} </{place_of((index.parent / link).resolve())}>" for title, link in links]))
    return "".join(groups)


def _toctree(caption: str, entries: list[str]) -> str:
    return "\n".join(["", "```{toctree}", ":hidden:", f":caption: {caption}", "", *entries, "```", ""])


def main() -> int:
    """Build the site, and return Sphinx's exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory")
    directory = parser.parse_args().directory
    gc.set_threshold(100_000)  # Sphinx keeps millions of nodes, which the default would search for garbage again and again
    with tempfile.TemporaryDirectory() as work:
        sources = Path(work, "docs")
        collect(sources)
        for module, text in library_reference.pages(LIBRARY.read_text(encoding="utf-8")).items():
            (sources / place_of(LIBRARY)).with_name(f"{module}.rst").write_text(text, encoding="utf-8")
        options = ["--quiet", "--fail-on-warning", f"--conf-dir={DOCS}", f"--doctree-dir={work}/doctrees"]
        return build_main([*options, str(sources), directory])


if __name__ == "__main__":
    sys.exit(main())
