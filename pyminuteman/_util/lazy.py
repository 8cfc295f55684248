"""Lazy imports of a package's public names.

Importing a whole package takes about 0.1 s, and ``minuteman status`` needs only a few of its classes.
"""

import sys
from collections.abc import Callable, Mapping
from importlib import import_module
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
