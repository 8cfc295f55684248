"""The root of the errors."""

import copy
import importlib
import inspect
import pickle
import re

import pytest

from pyminuteman.api.client_errors import DaemonError, DaemonRefused, client_closed, stream_copied
from pyminuteman.errors import ConfigurationError, MinutemanError
from pyminuteman.ipvs import AddService, ApplyReport, Plan, Service
from tests.conftest import ROOT


@pytest.mark.parametrize(
    ("path", "key", "text"),
    [("a.rules", "line 3", "a.rules: line 3: wrong"), (None, "line 3", "line 3: wrong"), (None, "", "wrong")],
)
def test_an_error_of_configuration_says_where_and_what(path: str | None, key: str, text: str) -> None:
    error = ConfigurationError(path, key, "wrong")
    assert str(error) == text
    assert (error.path, error.key, error.reason) == (path, key, "wrong")
    assert isinstance(error, MinutemanError)
    assert isinstance(error, ValueError)


def error_classes() -> list[type[BaseException]]:
    """MinutemanError and all its subclasses in the package."""
    for path in (ROOT / "pyminuteman").rglob("*.py"):
        if re.search(r"^class \w+\([\w, ]*(Error|Exception|NoSuchThing|NotNow)\b", path.read_text(), re.MULTILINE):
            importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    found, unvisited = set(), [MinutemanError]
    while unvisited:
        found.add(kind := unvisited.pop())
        unvisited += kind.__subclasses__()
    return [kind for kind in found if kind.__module__.startswith("pyminuteman.")]


def example_of(kind: type[BaseException]) -> BaseException:
    if not inspect.isfunction(kind.__init__):
        return kind("what went wrong")
    plan = Plan.of([AddService(Service.tcp("203.0.113.1", 80))])
    report = ApplyReport(plan, 0.1, {0: (1, "")})
    examples = {"report": report, "remaining": plan, "headers": {"Allow": "GET"}, "problems": [], "retry_after_seconds": 2.0}
    parameters = inspect.signature(kind).parameters.values()
    return kind(
        **{each.name: examples.get(each.name, 3 if "int" in str(each.annotation) else each.name) for each in parameters}
    )


def test_every_error_survives_pickling_and_copying() -> None:
    kinds = error_classes()
    assert len(kinds) > 60
    for error in map(example_of, kinds):
        error.add_note("a note")
        for other in (pickle.loads(pickle.dumps(error)), copy.copy(error)):  # noqa: S301
            assert (type(other), str(other), other.args, vars(other)) == (type(error), str(error), error.args, vars(error))
            assert getattr(other, "errno", None) == getattr(error, "errno", None)


def test_an_error_whose_constructor_differs_from_its_args_survives_pickling() -> None:
    error = pickle.loads(pickle.dumps(DaemonRefused(404, "no_such_backend", "no such backend", "see the list")))  # noqa: S301
    assert (error.status, error.code) == (404, "no_such_backend")
    assert "see the list" in str(error)


def test_a_closed_client_and_a_copied_stream_raise_what_programs_catch() -> None:
    assert isinstance(client_closed(), DaemonError)
    assert isinstance(client_closed(), RuntimeError)  # as the HTTP library's error was
    assert isinstance(stream_copied(), TypeError)  # as for anything else that cannot be pickled
