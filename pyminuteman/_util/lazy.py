"""Lazy imports of a package's public names, and of modules by the names that they had in a release.

Importing a whole package takes about 0.1 s, and ``minuteman status`` needs only a few of its classes.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any


def lazy_exports(package: str, names: Mapping[str, str]) -> tuple[Callable[[str], Any], Callable[[], list[str]], list[str]]:
    """Return ``__getattr__``, ``__dir__`` and ``__all__`` for the package whose ``__name__`` is ``package``.

    ``names`` maps each submodule to its exports, separated by spaces. Hide the results from type checkers, which would
    otherwise accept any name; give those plain imports instead.
    """
    where = {name: module for module, given in names.items() for name in given.split()}

    def get(name: str) -> Any:
        module = where.get(name, name)
        try:
            if name.startswith("__"):  # Python probes for these; they are not modules
                raise ModuleNotFoundError(name=f"{package}.{module}")
            value = import_module(f"{package}.{module}")
        except ModuleNotFoundError as error:
            if error.name != f"{package}.{module}":
                raise
            raise AttributeError(f"module {package!r} has no attribute {name!r}", name=name) from None
        if name in where:
            value = getattr(value, name)
            setattr(sys.modules[package], name, value)  # cache it
        return value

    return get, lambda: sorted({*vars(sys.modules[package]), *where}), sorted(where)


class _OldNames:
    """The finder and loader of modules that have moved (importlib, "MetaPathFinder" and "Loader")."""

    def __init__(self, moved: Mapping[str, str]) -> None:
        self._moved = moved

    def find_spec(self, name: str, _path: object, _target: object = None, /) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in self._moved else None  # type: ignore[arg-type]

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        # The import statement takes its result from sys.modules, so both names are one module.
        sys.modules[module.__name__] = import_module(self._moved[module.__name__])


def keep_old_names(package: str, moved: Mapping[str, str]) -> None:
    """Let programs import modules of a package by their old names. ``moved`` maps old to new, both relative to the package."""
    sys.meta_path.append(_OldNames({f"{package}.{old}": f"{package}.{new}" for old, new in moved.items()}))
