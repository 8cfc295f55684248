"""docs/internals/ipvs-coverage.md names all of the installed header, and what it says of files and tests is so."""

import re
from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.support.tools import missing

HEADER = Path("/usr/include/linux/ip_vs.h")
ROWS = [
    line.split("|")[1:-1]
    for line in (ROOT / "docs/internals/ipvs-coverage.md").read_text().splitlines()
    if line.startswith("| `IPVS_")
]
TABLE = {name.strip("`"): [cell.split()[0].strip("`") for cell in cells] for names, *cells in ROWS for name in names.split()}


def test_the_coverage_table_lists_exactly_the_headers_names() -> None:
    if not HEADER.exists():
        missing("linux/ip_vs.h (apt-get install linux-libc-dev)")
    names = set(re.findall(r"^\s+(IPVS_\w+)\b", HEADER.read_text(), re.MULTILINE))
    assert {name for name in names if not name.endswith("_UNSPEC")} == set(TABLE)


@pytest.mark.parametrize("name", TABLE)
def test_the_coverage_table_cites_real_files_and_tests(name: str) -> None:
    sent, read, test = TABLE[name]
    for file in {sent, read} - {"-"}:
        assert re.search(rf"\b{name}\b", (ROOT / file).read_text()), file
    path, _, function = test.partition("::")
    assert re.search(rf"^def {function}\(", (ROOT / path).read_text(), re.MULTILINE)
