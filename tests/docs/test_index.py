"""The documents as a whole: all are found from the index, and links lead somewhere."""

import re
import tomllib
from pathlib import Path

import pytest

from pyminuteman import __version__
from pyminuteman.sources.document import read_document
from pyminuteman.vips.resolution import Reason
from tests.conftest import ROOT
from tests.support.pages.all_pages import PAGES

INDEX = ROOT / "docs/README.md"
_LINK = re.compile(r"\]\(([^)\s]+)\)")


def prose(page: Path) -> str:
    """Without blocks, in which brackets are no links."""
    return re.sub(r"(?ms)^ *```.*?^ *```$", "", page.read_text())


def anchors(page: Path) -> set[str]:
    """Of the headings, as GitHub makes them."""
    headings = re.findall(r"(?m)^#+ (.+)$", prose(page))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def releases() -> list[str]:
    """Those of the changelog, newest first."""
    return re.findall(r"(?m)^## (\S+)", (ROOT / "CHANGELOG.md").read_text())


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_link_targets_exist(page: Path) -> None:
    for link in _LINK.findall(prose(page)):
        if re.match(r"[a-z]+:", link):
            continue
        place, _, anchor = link.partition("#")
        target = (page.parent / place).resolve() if place else page
        assert target.exists(), link
        assert not anchor or target.suffix != ".md" or anchor in anchors(target), link


def test_every_page_is_in_the_index() -> None:
    indexes = INDEX, INDEX.parent / "internals/README.md"
    linked = {
        (index.parent / link.partition("#")[0]).resolve() for index in indexes for link in _LINK.findall(index.read_text())
    }
    assert {page for page in PAGES if page.is_relative_to(INDEX.parent)} - {INDEX} - linked == set()


def test_the_links_in_messages_alerts_and_manual_pages_lead_somewhere() -> None:
    patterns = ("pyminuteman/**/*.py", "contrib/prometheus/*.yml", "contrib/systemd/*.service", "docs/man/*")
    text = "".join(path.read_text() for pattern in patterns for path in ROOT.glob(pattern))
    links = set(re.findall(r"(docs/[\w/-]+\.md)(?:#([\w-]+))?", text))
    assert len(links) > 30
    for page, anchor in links:
        assert anchor in {"", *anchors(ROOT / page)}, page


def test_the_vip_files_on_all_pages_are_valid() -> None:
    files = [(page, text) for page in PAGES for text in re.findall(r"(?ms)^```toml\n(\[\[vip\]\].*?)^```", page.read_text())]
    assert len(files) > 10
    for page, text in files:
        assert not read_document(tomllib.loads(text), require_files=lambda _check: None).faults, page


def test_the_code_of_the_guide_fits_the_column_of_the_site() -> None:
    guide = re.findall(r"(?m)^\d+\. \[.+?\]\((.+?)\)", INDEX.read_text())
    assert len(guide) > 10
    for name in [INDEX.name, "limits.md", "sources/README.md", *guide]:
        code = "".join(re.findall(r"(?ms)^ *```\w*\n(.*?)^ *```$", (INDEX.parent / name).read_text()))
        assert [line for line in code.splitlines() if len(line) > 88] == [], name


def test_the_limits_stay_short() -> None:
    limits, _, platforms = (ROOT / "docs/limits.md").read_text().partition("## Where it has been run")
    assert len(limits.split()) <= 800, "put a smaller limit on its feature's page"
    assert len(platforms.split()) <= 200


def test_the_readme_stays_short() -> None:
    assert len((ROOT / "README.md").read_text().split()) <= 1500, "move something to the manual or the benchmarks' pages"


def test_the_changelog_keeps_two_releases() -> None:
    assert len(releases()) == 2, "move what still holds of the oldest to its page, and leave the rest to git"


def test_the_pages_for_users_name_no_release_before_those_of_the_changelog() -> None:
    major, minor, _patch = releases()[-1].split(".")
    earlier = {f"{major}.{number}.0" for number in range(1, int(minor))}
    for page in INDEX.parent.rglob("*.md"):
        if page.parent.name == "internals":  # a format says which releases wrote it
            continue
        named = re.findall(r"\d+(?:\.\d+)+", prose(page))
        assert set(named).isdisjoint(earlier), page


def test_the_table_of_reasons_has_exactly_those_of_the_code() -> None:
    table = (ROOT / "docs/troubleshooting.md").read_text().partition("| Reason | What to do |")[2].partition("\n\n")[0]
    first_column = "".join(re.findall(r"(?m)^\| (.+?) \|", table))
    assert sorted(re.findall(r"`(.+?)`", first_column)) == sorted(map(str, Reason))


def test_pages_name_the_packages_of_this_version() -> None:
    for page in PAGES:
        named = re.findall(r"minuteman[_-](\d+\.\d+\.\d+)[_-]", page.read_text())
        current = named[:1] if page.name == "upgrade.md" else named  # that page goes on to install the release before
        assert set(current) <= {__version__}, page


def test_the_changelog_begins_with_this_version() -> None:
    assert releases()[0] == __version__


def test_every_earlier_release_has_its_date() -> None:
    _, *earlier = re.findall(r"(?m)^## (.*)", (ROOT / "CHANGELOG.md").read_text())
    assert earlier
    for heading in earlier:
        assert re.fullmatch(r"[\d.]+ \(\d{4}-\d\d-\d\d\)", heading)
