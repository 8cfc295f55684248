"""The signatures at the top of docs/reference/library.md are those of the code."""

import ast
import importlib
import inspect
from annotationlib import Format
from collections.abc import Iterator
from typing import Any

import pytest

from tests.conftest import ROOT
from tests.support.documents import blocks

Function = ast.FunctionDef | ast.AsyncFunctionDef


def stubs() -> Iterator[Any]:
    """Each function of the page with the real one. A block's first line says where its names are imported from."""
    for _, language, _, lines in blocks(ROOT / "docs/reference/library.md"):
        if language != "python":
            continue
        module = importlib.import_module(lines[0].split()[2])
        for stub in ast.parse("\n".join(lines)).body:
            real = getattr(module, stub.name)
            if not isinstance(stub, ast.ClassDef):
                yield pytest.param(stub, real, id=stub.name)
                continue
            for method in stub.body:
                function = real if method.name == "__init__" else getattr(real, method.name)
                yield pytest.param(method, function, id=f"{stub.name}.{method.name}")


def check(stub: Function, real: Any) -> None:
    signature = inspect.signature(real, annotation_format=Format.STRING)
    parameters = {name: parameter for name, parameter in signature.parameters.items() if name != "self"}
    positional = [argument for argument in stub.args.args if argument.arg not in {"self", "cls"}]
    defaults = [None] * (len(positional) - len(stub.args.defaults)) + stub.args.defaults + stub.args.kw_defaults
    by_position = [name for name, parameter in parameters.items() if parameter.kind is parameter.POSITIONAL_OR_KEYWORD]
    assert [argument.arg for argument in positional] == by_position[: len(positional)]
    for shown, default in zip(positional + stub.args.kwonlyargs, defaults, strict=True):
        assert shown.arg in parameters
        parameter = parameters.pop(shown.arg)
        assert ast.unparse(shown.annotation) == parameter.annotation
        value = parameter.empty if default is None else ast.literal_eval(default)
        if value is ...:
            assert parameter.default is not parameter.empty
        else:
            assert value == parameter.default
    assert bool(parameters) == bool(stub.args.kwarg), "**more stands for exactly the arguments that are left out"
    assert [name for name, parameter in parameters.items() if parameter.default is parameter.empty] == []
    assert isinstance(stub, ast.AsyncFunctionDef) == inspect.iscoroutinefunction(real)
    if stub.returns:
        assert ast.unparse(stub.returns) == signature.return_annotation


@pytest.mark.parametrize(("stub", "real"), list(stubs()))
def test_a_signature_is_true(stub: Function, real: Any) -> None:
    check(stub, real)


def test_the_page_begins_with_open_node() -> None:
    assert next(stubs()).id == "open_node"


@pytest.mark.parametrize(
    "wrong",
    [
        "def f(a: int): ...",
        "def f(**more): ...",
        "def f(a: str, **more): ...",
        "def f(a: int, b: int = 1): ...",
        "def f(a: int, *, b: int = 2): ...",
        "def f(a: int, *, c: int = 1): ...",
        "def f(a: int = ..., **more): ...",
        "def f(a: int, **more) -> int: ...",
        "async def f(a: int, **more): ...",
    ],
)
def test_a_wrong_signature_is_detected(wrong: str) -> None:
    def real(a: int, *, b: int = 1) -> None: ...

    check(ast.parse("def f(a: int, *, b: int = 1) -> None: ...").body[0], real)
    with pytest.raises(AssertionError):
        check(ast.parse(wrong).body[0], real)
