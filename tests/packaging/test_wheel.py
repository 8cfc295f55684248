"""The wheel: what it holds, and that it works where nothing else is installed."""

import shlex
import shutil
import subprocess
import sys
import zipfile
from email.message import Message
from email.parser import HeaderParser
from pathlib import Path

import pytest

from pyminuteman import __version__
from tests.packaging.conftest import run, run_paths
from tests.support.containment import online
from tests.support.public_names import promised

pytestmark = pytest.mark.dev_tools

EXPECTED = {
    "share/man/man1/minuteman.1",
    "share/man/man1/minuteman-ipvs.1",
    "share/man/man5/minuteman.toml.5",
    "share/man/man8/minuteman.8",
    "share/bash-completion/completions/minuteman",
    "share/zsh/site-functions/_minuteman",
    "share/fish/vendor_completions.d/minuteman.fish",
    "share/minuteman/systemd/minuteman.service",
    "share/minuteman/systemd/minuteman.service.d/realtime.conf",
    "share/minuteman/systemd/sysctl.d/50-minuteman.conf",
}
LOADED = """
import importlib, pathlib, sys
for name in sys.argv[1:]:
    importlib.import_module(name)
for package in ("ipvs", "membership", "health"):
    importlib.import_module(f"pyminuteman.{package}._native")
maps = pathlib.Path("/proc/self/maps").read_text().split()
print(*sorted({path.rpartition("/")[2].partition("-")[0] for path in maps if "/pyminuteman.libs/" in path}))
print(*{path for path in maps if "/libnl" in path and "/pyminuteman.libs/" not in path})
"""


def metadata(wheel: Path) -> Message:
    with zipfile.ZipFile(wheel) as archive:
        name = next(name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
        return HeaderParser().parsestr(archive.read(name).decode())


def test_the_wheel_contains_the_manual_the_units_and_no_tests(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
        data = next(name for name in names if ".data/data/" in name).partition(".data/data/")[0] + ".data/data/"
        assert {name.removeprefix(data) for name in names if name.startswith(data)} >= EXPECTED
        assert archive.read(f"{data}share/man/man8/minuteman.8").startswith(b".TH MINUTEMAN 8")
        assert b".symtab" not in archive.read("pyminuteman/ipvs/_native.abi3.so")
    assert "cp314-abi3-manylinux" in wheel.name
    assert not [name for name in names if name.startswith("tests")]


def test_the_wheel_looks_for_libraries_only_in_itself(wheel: Path, tmp_path: Path) -> None:
    shutil.unpack_archive(wheel, tmp_path, "zip")
    assert run_paths(tmp_path) <= {"$ORIGIN", "$ORIGIN/../../pyminuteman.libs"}


def test_the_wheels_description_has_no_broken_links(wheel: Path) -> None:
    text = str(metadata(wheel).get_payload())
    assert text.startswith("# pyminuteman")
    assert "](" not in text.replace("](https://", "")


@pytest.fixture(scope="module")
def environment(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where its programs are; it has what libraries need, and not what the command does."""
    directory = tmp_path_factory.mktemp("fresh")
    run(sys.executable, "-m", "venv", "--without-pip", directory)
    pip(directory / "bin", "install", f"{wheel}[sources,etcd,dns]")
    return directory / "bin"


def pip(environment: Path, *words: str) -> None:
    """This environment's, for another one: to give each its own takes longer than all else."""
    run(*online(), sys.executable, "-m", "pip", "--disable-pip-version-check", "-q", "--python", environment / "python", *words)


def test_the_wheel_bundles_its_libraries_and_public_modules(environment: Path) -> None:
    of_extras = ("pyminuteman.testing.pytest_kernel", "pyminuteman.api.async_client")
    wanted = [name for name in promised() if name not in of_extras]
    carried, of_the_system = run(environment / "python", "-I", "-c", LOADED, *wanted).splitlines()
    assert carried == "libcrypto libnl"
    assert of_the_system == ""


def test_suggested_dependencies_can_be_installed(environment: Path, tmp_path: Path) -> None:
    """What the command needs, and what the daemon needs besides: each refusal names all at once."""
    config = tmp_path / "config.toml"
    config.write_text('[node]\nbind = "127.0.0.1:0"\n')
    for words in (["--version"], ["run", "--config", config]):
        command = [environment / "minuteman", *words]
        refused = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        assert refused.returncode == 1
        _, _, remedy = refused.stderr.partition(": pip ")
        pip(environment, *shlex.split(remedy))
    assert run(environment / "minuteman", "--version") == f"minuteman {__version__}\n"
    run(environment / "python", "-I", "-c", "import pyminuteman.daemon.app")
