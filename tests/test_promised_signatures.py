"""Every promised function, method and constructor takes and returns promised types, or the page says that it does not."""

import dataclasses
import importlib
import inspect
import re
import sys
import typing
from annotationlib import Format
from collections.abc import Callable, Iterator
from typing import Any

from pyminuteman.api import schema
from tests.conftest import ROOT
from tests.support.public_names import promised

PROMISED = {
    f"{module}.{name}": getattr(importlib.import_module(module), name) for module, names in promised().items() for name in names
}


def is_ours(value: object) -> bool:
    return str(getattr(value, "__module__", "")).startswith("pyminuteman")


def is_promised(value: object) -> bool:
    return any(value is names for names in PROMISED.values())


def callables() -> Iterator[tuple[str, Callable[..., Any]]]:
    for name, value in PROMISED.items():
        if inspect.isclass(value):
            if hasattr(value, "_fields"):  # named tuples have no __init__
                yield f"{name}.__init__", value
            for method, function in inspect.getmembers(
                value, lambda member: inspect.isfunction(member) or inspect.ismethod(member)
            ):
                if is_ours(function) and (method in {"__init__", "__call__"} or not method.startswith("_")):
                    yield f"{name}.{method}", function
        elif inspect.isfunction(value):
            yield name, value


def scope_of(function: Callable[..., Any]) -> dict[str, Any]:
    # Names that are imported only for type checkers are not in the module.
    fallback = {name.rpartition(".")[2]: value for name, value in PROMISED.items()}
    return fallback | {"trio": sys.modules["trio"], "schema": schema} | vars(sys.modules[function.__module__])


def required(function: Callable[..., Any]) -> Iterator[Any]:
    """The types of the arguments that have no default."""
    scope = scope_of(function)
    for parameter in inspect.signature(function).parameters.values():
        if parameter.default is parameter.empty and parameter.annotation is not parameter.empty:
            holder = type("Holder", (), {"__annotations__": {"it": parameter.annotation}})
            yield typing.get_type_hints(holder, scope)["it"]


def classes_in(hint: Any) -> Iterator[type]:
    if isinstance(hint, typing.TypeAliasType):
        if hint.__name__ != "SharedValue":  # it contains itself
            yield from classes_in(hint.__value__)
        return
    origin = typing.get_origin(hint) or hint
    if inspect.isclass(origin):
        yield origin
    for part in hint if isinstance(hint, list) else typing.get_args(hint):
        yield from classes_in(part)


def returned(function: Callable[..., Any]) -> Iterator[Any]:
    """The type of the result, and those of its parts if it is a response of the API."""
    annotation = inspect.signature(function, annotation_format=Format.FORWARDREF).return_annotation
    if annotation is inspect.Signature.empty or (inspect.getdoc(function) or "").startswith("Internal."):
        return
    holder = type("Holder", (), {"__annotations__": {"it": annotation}})
    hints = [typing.get_type_hints(holder, scope_of(function), format=Format.FORWARDREF)["it"]]
    for hint in hints:
        yield hint
        for kind in classes_in(hint):
            if kind.__module__ == schema.__name__:
                hints += typing.get_type_hints(kind, localns={"dataclasses": dataclasses}).values()


def test_required_arguments_and_results_have_promised_types() -> None:
    found = dict(callables())
    assert {
        "pyminuteman.vips.policy.Policy.judge",
        "pyminuteman.Scope.networks",
        "pyminuteman.kv.Entry.__init__",
    } <= found.keys()
    assert schema.Outcomes in classes_in(list(returned(found["pyminuteman.node.Node.vips"])))
    missing: dict[str, list[str]] = {}
    for name, function in found.items():
        for hint in (*required(function), *returned(function)):
            for needed in classes_in(hint):
                if is_ours(needed) and not is_promised(needed):
                    short = re.sub(r"^([a-z_]+\.)+|\.__init__$", "", name)
                    missing.setdefault(short, []).append(f"{needed.__module__}.{needed.__qualname__}")
    page = (ROOT / "docs/reference/library.md").read_text()
    exempt = set(re.findall(r"`([\w.]+)\(\)`", page.partition("## What only the library calls")[2]))
    assert {name: needed for name, needed in missing.items() if name not in exempt} == {}
    assert exempt - missing.keys() == set(), "these can be called after all"
