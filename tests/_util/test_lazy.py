"""Packages whose names are imported when they are asked for look like any other."""

import importlib
import pickle
import subprocess
import sys
from types import ModuleType

import pytest

from tests.support.public_names import PACKAGE, reexported

LAZY = [
    ".".join(path.parent.relative_to(PACKAGE.parent).parts)
    for path in sorted(PACKAGE.rglob("__init__.py"))
    if "import lazy_exports" in path.read_text()
]


@pytest.fixture(params=LAZY)
def package(request: pytest.FixtureRequest) -> ModuleType:
    return importlib.import_module(request.param)


def test_lazy_exports_match_the_typed_imports(package: ModuleType) -> None:
    assert package.__all__ == sorted(reexported(package))
    assert set(package.__all__) <= set(dir(package))
    for name in package.__all__:
        value = getattr(package, name)
        if isinstance(value, type):
            assert pickle.loads(pickle.dumps(value)) is value  # noqa: S301 - our own


def test_an_unknown_name_raises_attribute_error(package: ModuleType) -> None:
    for name in ("nonsense", "__nonsense__"):
        with pytest.raises(AttributeError, match=f"module '{package.__name__}' has no attribute '{name}'"):
            getattr(package, name)


def test_modules_are_attributes_without_an_import_of_their_own() -> None:
    script = (
        "import pyminuteman; print(pyminuteman.ipvs.scope.Scope is pyminuteman.Scope, pyminuteman.membership.Peer.__name__)"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout == "True Peer\n"


def test_a_module_that_lacks_something_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    package = importlib.import_module("pyminuteman.membership")
    monkeypatch.delitem(sys.modules, "pyminuteman.membership.driver.trio_driver", raising=False)
    monkeypatch.delitem(vars(package), "Membership", raising=False)
    monkeypatch.setitem(sys.modules, "trio", None)
    with pytest.raises(ModuleNotFoundError, match="trio"):
        _ = package.Membership
