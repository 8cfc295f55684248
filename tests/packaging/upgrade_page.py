"""The page on upgrades, carried out on a machine with two releases of the Debian package. `make test-install` runs this."""

import re
import shutil
import sys
from pathlib import Path

import pytest

from pyminuteman.testing.kernel_guest import run_in_guest
from pyminuteman.testing.pytest_kernel import require_guest
from tests.packaging.conftest import ROOT, run

PAGE = ROOT / "docs/how-to/upgrade.md"


@pytest.fixture
def packages(package: Path, tmp_path: Path) -> Path:
    """A directory with this release as the one before, and as the next one."""
    tree = tmp_path / "tree"
    run("dpkg-deb", "-R", package, tree)
    for unused in ("pygments", "markdown_it", "pycparser"):  # a third of the files, and so of the time
        shutil.rmtree(tree / "usr/lib/minuteman" / unused)
    found = tree / "usr/lib/minuteman/pyminuteman/__init__.py"
    control = tree / "DEBIAN/control"
    directory = tmp_path / "packages"
    directory.mkdir()
    for version in re.findall(r"minuteman_([\d.]+)_amd64", PAGE.read_text()):
        found.write_text(re.sub('__version__ = "[^"]*"', f'__version__ = "{version}"', found.read_text()))
        control.write_text(re.sub("(?m)^Version: .*", f"Version: {version}", control.read_text()))
        run("dpkg-deb", "--build", "-Znone", tree, directory / f"minuteman_{version}_amd64.deb")
    shutil.rmtree(tree)
    return directory


def test_upgrade_rollback_and_removal(packages: Path, request: pytest.FixtureRequest) -> None:
    require_guest(request.config)
    command = [sys.executable, "-m", "tests.packaging.life_of_a_package", str(packages)]
    done = run_in_guest(command, timeout=900, cwd=str(ROOT), ro=[str(packages)], rw=[])
    assert done.returncode == 0, (done.stdout.decode(), done.stderr.decode())
