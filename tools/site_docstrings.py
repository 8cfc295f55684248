"""A Sphinx extension that shows the library's docstrings and signatures as a caller needs them."""

import ast
import inspect
import re
import sys
from functools import cache
from typing import Any, Final

from docutils.nodes import document
from sphinx.addnodes import desc_signature, pending_xref
from sphinx.application import Sphinx
from sphinx.ext.napoleon import Config
from sphinx.ext.napoleon.docstring import GoogleDocstring
from sphinx.util.inspect import object_description
from sphinx.util.typing import stringify_annotation

_STYLE: Final = Config(napoleon_use_ivar=True)
_DEFAULT_MAX_CHARACTERS: Final = 40


def setup(app: Sphinx) -> None:
    """Sphinx calls this."""
    app.connect("autodoc-process-docstring", _convert_docstring)
    app.connect("autodoc-process-signature", _correct_signature)
    app.connect("doctree-read", _qualify_types)


def _convert_docstring(*event: Any) -> None:
    # Napoleon is not told what the text describes. In that of an attribute, it would take the words before a colon for a type.
    *_, lines = event
    lines[:] = GoogleDocstring(lines, _STYLE).lines()


def _correct_signature(*event: Any) -> tuple[str, str] | None:
    *_, function, _options, arguments, result = event
    if not arguments:
        return None
    if inspect.isfunction(function) and hasattr(function, "__signature__"):  # Sphinx takes the result of the wrapper, Any
        result = stringify_annotation(function.__signature__.return_annotation, "smart")
    if _is_generator(inspect.unwrap(function)) and not _is_generator(function):  # a decorator made a context manager of it
        result = re.sub(r"^[~\w.]*?(Async)?Iterator\[", r"~contextlib.Abstract\1ContextManager[", result)
    return _without_long_defaults(arguments, function), result


def _is_generator(function: Any) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def _without_long_defaults(arguments: str, function: Any) -> str:
    if " = " not in arguments:  # as with a subclass of a built-in type, which may have no signature to inspect
        return arguments
    for parameter in inspect.signature(function).parameters.values():
        default = object_description(parameter.default)
        if len(default) > _DEFAULT_MAX_CHARACTERS or "<" in default:
            arguments = arguments.replace(f" = {default}", " = ...")
    return arguments


def _qualify_types(_app: Sphinx, page: document) -> None:
    """Link each type to the one that its module imports. Sphinx would guess by the name, and two classes are called ``VIP``."""
    for signature in page.findall(desc_signature):
        owner = getattr(sys.modules[signature["module"]], signature["fullname"].partition(".")[0])
        imported = _imports(owner.__module__) if inspect.isclass(owner) or inspect.isfunction(owner) else {}
        for link in signature.findall(pending_xref):
            name, dot, rest = link["reftarget"].partition(".")
            link["reftarget"] = imported.get(name, name) + dot + rest
            link.attributes.pop("refspecific", None)


@cache
def _imports(module: str) -> dict[str, str]:
    """The full names of what a module imports, even if it does so only for type checkers."""
    code = ast.parse(inspect.getsource(sys.modules[module]))
    statements = [node for node in ast.walk(code) if isinstance(node, ast.ImportFrom)]
    return {
        alias.asname or alias.name: f"{statement.module}.{alias.name}" for statement in statements for alias in statement.names
    }
