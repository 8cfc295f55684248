"""What users install, of the sources as they are; each built once for all workers."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.containment import online
from tests.support.shared import once
from tests.support.tools import tool

ROOT = Path(__file__).parents[2]


def run(*words: str | Path, cwd: Path = ROOT) -> str:
    done = subprocess.run(words, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, (done.stdout, done.stderr)
    return done.stdout


def run_paths(directory: Path) -> set[str]:
    """Where the C modules and libraries in that directory look for libraries first."""
    headers = run(tool("objdump", "binutils"), "-p", *directory.rglob("*.so*"))
    return set(re.findall(r"(?:RUNPATH|RPATH) +(.*)", headers))


def copy_python(prefix: Path) -> None:
    """Put this Python there, as its users do on a Debian that has an older one."""
    assert sys.base_prefix != "/usr", "these tests need a Python with a directory of its own, such as uv's or conda-forge's"
    shutil.copytree(sys.base_prefix, prefix, symlinks=True)


def _release(directory: Path) -> None:
    """From a copy of what is tracked, or is new: nothing that was built before may help."""
    copy = directory / "copy"
    for name in run(tool("git"), "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0"):
        if name and (ROOT / name).is_file() and not name.startswith("benchmarks/"):
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, copy / name)
    run(*online(), sys.executable, copy / "tools/make_dist.py", directory, "--no-isolation")
    shutil.rmtree(copy)


@pytest.fixture(scope="session")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory that `make dist` makes."""
    return once(tmp_path_factory, "release", _release)


@pytest.fixture(scope="session")
def source(release: Path) -> Path:
    return next(release.glob("*.tar.gz"))


@pytest.fixture(scope="session")
def wheel(release: Path) -> Path:
    return next(release.glob("*.whl"))


@pytest.fixture(scope="session")
def package(release: Path) -> Path:
    return next(release.glob("*.deb"))
