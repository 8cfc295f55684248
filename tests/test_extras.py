"""A missing optional dependency is named, with the command that installs it."""

import json
import re
import subprocess
import sys
import tomllib
from importlib import import_module
from pathlib import Path

import pytest

from pyminuteman.extras import EXTRAS, MissingExtra, needs_extra
from pyminuteman.sources.options import KINDS
from tests.conftest import ROOT
from tests.support.public_names import promised

MODULE_OF = {"pyyaml": "yaml", "dnspython": "dns"}
TRY_ALL = """
import importlib, json, sys
hidden, modules, places = json.loads(sys.argv[1])
sys.modules[hidden] = None
from pyminuteman.errors import ConfigurationError
from pyminuteman.sources.options import parse_source
said = {}
for name in modules:
    try:
        module = importlib.import_module(name)
        [getattr(module, export) for export in getattr(module, "__all__", ())]
    except ImportError as error:
        said[name] = str(error)
for kind, place in places.items():
    try:
        parse_source(f"{kind}:{place}")
    except ConfigurationError as error:
        said[kind] = error.reason
print(json.dumps(said))
"""


def test_the_extras_are_those_of_the_project() -> None:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]

    def modules(extra: str) -> set[str]:
        found: set[str] = set()
        for requirement in declared[extra]:
            name, *others = re.split(r"[\[,\]]", requirement.partition(">")[0].rstrip("]"))
            found = found.union(*map(modules, others)) if others else found | {MODULE_OF.get(name, name)}
        return found

    assert {extra: set(names) for extra, names in EXTRAS.items()} == {
        extra: modules(extra) for extra in declared.keys() - {"test", "lint", "dev", "bench", "mutants"}
    }


def test_the_outermost_extra_that_has_the_module_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "anyio", None)
    with pytest.raises(MissingExtra) as caught, needs_extra("dns"), needs_extra("etcd"), needs_extra("sources"):
        import_module("anyio")
    assert str(caught.value) == "anyio is not installed; install it with: pip install 'pyminuteman[etcd]'"
    assert caught.value.name == "anyio"


def test_other_import_errors_pass_unchanged() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"^No module named 'nowhere'$"), needs_extra("dns"):
        import_module("nowhere")


@pytest.mark.concurrent
@pytest.mark.parametrize("hidden", EXTRAS["daemon"])
def test_all_that_needs_a_hidden_module_names_an_extra_that_has_it(hidden: str, tmp_path: Path) -> None:
    kubeconfig = tmp_path / "config"
    context = {"name": "a", "context": {"cluster": "a"}}
    cluster = {"name": "a", "cluster": {"server": "http://127.0.0.1:1"}}
    kubeconfig.write_text(json.dumps({"current-context": "a", "contexts": [context], "clusters": [cluster]}))
    places = dict.fromkeys(KINDS, "http://127.0.0.1:1/x") | dict.fromkeys(("http", "https"), "//127.0.0.1:1/x")
    places |= {"file": "/x", "ipvsadm": "/x", "push": f"unix:{tmp_path}/s", "kubernetes": str(kubeconfig)}
    modules = [*promised(), "pyminuteman.dns_server.server", "pyminuteman._system.http_server"]
    command = [sys.executable, "-c", TRY_ALL, json.dumps([hidden, modules, places])]
    said = json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)
    expected = {
        "pyminuteman.api.async_client": "client",
        "pyminuteman.etcd.client": "etcd",
        "pyminuteman.kv.etcd": "etcd",
        "pyminuteman.dns_server.server": "dns",
        "kubernetes": "sources",
    }
    assert {name for name, extra in expected.items() if hidden in EXTRAS[extra] and hidden != "h11"} <= said.keys()
    for name, text in said.items():
        match = re.fullmatch(rf"{hidden} is not installed; install it with: pip install 'pyminuteman\[(\w+)\]'", text)
        assert match, f"{name}: {text}"
        assert hidden in EXTRAS[match[1]]
        assert match[1] == expected.get(name, match[1]) or hidden not in EXTRAS[expected[name]]
