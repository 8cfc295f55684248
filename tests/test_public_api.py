"""The public names: listed, re-exported from one place, typed, documented; and importing them is cheap."""

import importlib
import inspect
import pkgutil
import pydoc
import re
import subprocess
import sys
import tomllib
from types import ModuleType

import pytest

import pyminuteman
import pyminuteman.ipvs
from tests.conftest import ROOT
from tests.support.public_names import PACKAGE, promised, reexported

DAILY = {
    "Backend",
    "VIP",
    "VIPSettings",
    "HealthCheck",
    "open_node",
    "ConfigurationError",
    "Destination",
    "DrainPolicy",
    "ForwardingMethod",
    "IPVSTable",
    "MinutemanError",
    "Persistence",
    "Scope",
    "Service",
    "ServiceFlags",
    "ServiceKey",
    "Tunnel",
    "TunnelFlags",
    "TunnelType",
}


def own_names(module: ModuleType) -> dict[str, object]:
    """Its classes and functions for others."""
    found = {name: value for name, value in vars(module).items() if inspect.isclass(value) or inspect.isfunction(value)}
    return {name: value for name, value in found.items() if name[0] != "_" and value.__module__ == module.__name__}


def modules() -> list[ModuleType]:
    """Every shipped module below ``pyminuteman.ipvs``, and the top ones."""
    skipped = {"pyminuteman.ipvs._native"}
    names = [info.name for info in pkgutil.walk_packages(pyminuteman.ipvs.__path__, "pyminuteman.ipvs.")]
    return [
        importlib.import_module(name) for name in ["pyminuteman.addresses", "pyminuteman.errors", *names] if name not in skipped
    ]


def test_the_daily_names_are_these() -> None:
    assert reexported(pyminuteman) == DAILY


def test_the_daily_names_are_those_of_the_layers() -> None:
    for name in DAILY - {"MinutemanError", "ConfigurationError", "open_node", "VIP", "Backend", "VIPSettings", "HealthCheck"}:
        assert getattr(pyminuteman, name) is getattr(pyminuteman.ipvs, name)


@pytest.mark.parametrize("module", modules(), ids=lambda module: module.__name__)
def test_every_public_name_is_documented(module: ModuleType) -> None:
    assert module.__doc__
    for name, value in own_names(module).items():
        assert inspect.getdoc(value), f"{module.__name__}.{name} has no docstring"


def test_errors_are_all_of_one_family() -> None:
    errors = importlib.import_module("pyminuteman.ipvs.errors")
    for value in own_names(errors).values():
        assert not inspect.isclass(value) or issubclass(value, pyminuteman.MinutemanError)
    assert issubclass(errors.KernelError, OSError)
    assert issubclass(errors.InvalidServiceError, ValueError)
    assert issubclass(errors.InvalidDestinationError, ValueError)


def test_importing_loads_neither_the_c_module_nor_anything_that_is_not_needed() -> None:
    script = (
        "import sys; before = set(sys.modules); import pyminuteman, pyminuteman.ipvs; "
        "print(*sorted({name.partition('.')[0] for name in set(sys.modules) - before} & "
        "{'cffi', '_cffi_backend', 'trio', 'msgpack', 'click', 'rich', 'ipaddress'})); "
        "print('pyminuteman.ipvs._native' in sys.modules)"
    )
    out = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout
    assert out == "\nFalse\n"


def test_the_build_takes_the_version_from_the_package() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    assert "version" in settings["project"]["dynamic"]
    assert settings["tool"]["setuptools"]["dynamic"]["version"] == {"attr": "pyminuteman.__version__"}


def test_the_package_says_that_it_is_typed() -> None:
    assert (PACKAGE / "py.typed").exists()


def test_one_module_alone_imports_the_c_module() -> None:
    importers = [path.name for path in PACKAGE.rglob("*.py") if "ipvs._native import" in path.read_text()]
    assert importers == ["netlink.py"]


@pytest.mark.parametrize(("name", "listed"), promised().items(), ids=promised())
def test_the_page_for_programs_lists_what_there_is(name: str, listed: list[str]) -> None:
    module = importlib.import_module(name)
    assert module.__doc__
    assert len(listed) == len(set(listed))
    assert [name for name in listed if not hasattr(module, name)] == []
    if hasattr(module, "__all__"):
        assert sorted(listed) == sorted(module.__all__)
    elif f"`{name}` (in part)" not in (ROOT / "docs/reference/library.md").read_text():
        classes = {name for name, value in own_names(module).items() if inspect.isclass(value)}
        assert classes - set(listed) == set(), "docs/reference/library.md lacks these"


def test_help_has_every_class_of_daily_use() -> None:
    text = pydoc.plain(pydoc.render_doc(pyminuteman))
    for name in promised()["pyminuteman"]:
        assert re.search(rf"(?m)^    (class )?{name}\(", text), name
    assert f"VERSION\n    {pyminuteman.__version__}\n" in text
