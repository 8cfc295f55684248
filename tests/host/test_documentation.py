"""Every finding and every setting is in docs/doctor.md."""

import re

from pyminuteman.host.sysctls import settings
from tests.conftest import ROOT

SOURCES = [
    *ROOT.glob("pyminuteman/host/**/*.py"),
    *ROOT.glob("pyminuteman/doctor/*.py"),
    ROOT / "pyminuteman/cli/doctor/config.py",
]
DOCTOR = (ROOT / "docs/doctor.md").read_text()


def identities() -> set[str]:
    """Those that stand in the code, with the part that is put in as NAME."""
    found: set[str] = set()
    for path in SOURCES:
        text = path.read_text()
        texts = re.findall(
            r'(?:Finding\(\s*|identity = |_finding\(\s*|_right\(\s*|_port\(\s*|\("gossip[^"]*", )f?"([a-z_.]+[^" ]*)"', text
        )
        found |= {re.sub(r"\{[^}]*\}", "NAME", text) for text in texts if "." in text or text in {"managers", "config"}}
    return found


def test_every_finding_is_explained() -> None:
    known = identities()
    assert len(known) >= 25
    listed = set(re.findall(r"^\| `([a-z_A-Z.]+)` \|", DOCTOR, re.MULTILINE))
    assert known - listed == set()
    assert listed - known == set()


def test_every_setting_is_explained() -> None:
    for setting in settings(forward=True, ipv6=True):
        assert f"`{setting.name}`" in DOCTOR
