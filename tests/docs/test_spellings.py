"""The reference's tables of how a file's settings are spelled in Python are true and complete."""

import re
import tomllib

import pytest

import pyminuteman
from pyminuteman.sources.document import parse_document
from pyminuteman.vips.settings import SETTINGS
from tests.conftest import ROOT

PAGE = (ROOT / "docs/reference/library.md").read_text()


def rows(heading: str) -> list[tuple[str, str]]:
    table = PAGE.partition(heading)[2].partition("\n\n")[0]
    return re.findall(r"(?m)^\| `(.+)` \| `(.+)` \|$", table.replace(r"\|", "|"))


OF_VIPS, OF_CHECKS = rows("| In `VIPSettings` |"), rows("| In `HealthCheck` |")


def check_row(in_file: str, in_python: str) -> tuple[str, str]:
    kind = "tcp" if "_hex" in in_file else "http"
    return f'check = {{ kind = "{kind}", {in_file} }}', f'check=HealthCheck("{kind}", {in_python})'


@pytest.mark.parametrize(("in_file", "in_python"), [*OF_VIPS, *(check_row(*row) for row in OF_CHECKS)])
def test_both_spellings_mean_the_same(in_file: str, in_python: str) -> None:
    scheduler = next((name for name in ("mh", "sh") if f'"{name}-' in in_file), "wlc")
    protocol = "udp" if "ops" in in_file else "tcp"
    document = tomllib.loads(f'[[vip]]\nlisten = "{protocol}://198.18.0.1:80"\nscheduler = "{scheduler}"\n{in_file}')
    (vip,) = parse_document(document, "").vips
    names = {name: getattr(pyminuteman, name) for name in pyminuteman.__all__ if name in f"VIPSettings {in_python}"}
    assert vip.settings == eval(f"VIPSettings({scheduler!r}, {in_python})", names)  # noqa: S307 - our own page


def test_every_setting_with_another_name_is_listed() -> None:
    assert OF_CHECKS
    assert {setting.key for setting in SETTINGS if setting.key != setting.field} <= {text.split()[0] for text, _ in OF_VIPS}
