"""A program may import a module by the name that it had in a release."""

from __future__ import annotations

import pickle
import subprocess
import sys
from importlib import import_module

import pytest

from pyminuteman._old_names import new_names
from tests.conftest import ROOT

RELEASED = (ROOT / "tests/data/released_modules.txt").read_text().split()


def is_a_file(module: str) -> bool:
    path = ROOT / module.replace(".", "/")
    return path.with_suffix(".py").exists() or (path / "__init__.py").exists()


def assert_passes_in_a_new_process(program: str) -> None:
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_every_released_module_has_a_file_or_a_new_name() -> None:
    assert [module for module in RELEASED if not is_a_file(module) and module not in new_names()] == []


def test_no_old_name_hides_a_file_or_leads_to_another_old_name() -> None:
    assert [old for old, new in new_names().items() if is_a_file(old) or not is_a_file(new)] == []


@pytest.mark.heavy
def test_an_old_name_gives_the_same_module_even_if_it_is_imported_first() -> None:
    program = """
from importlib import import_module
from pyminuteman._old_names import new_names
for old, new in new_names().items():
    assert import_module(old) is import_module(new), old
    assert import_module(new).__spec__.name == new, old
"""
    assert_passes_in_a_new_process(program)


@pytest.mark.heavy
def test_several_threads_import_an_old_name_at_once() -> None:
    program = """
from concurrent.futures import ThreadPoolExecutor
import pyminuteman

def load(_):
    from pyminuteman.membership.trio_driver import Membership
    return Membership

with ThreadPoolExecutor(4) as pool:
    assert len(set(pool.map(load, range(4)))) == 1
"""
    assert_passes_in_a_new_process(program)


def test_a_renamed_module_is_found_in_its_renamed_package() -> None:
    assert __import__("pyminuteman.plain", fromlist=["costly"]).costly is import_module("pyminuteman.parsing.limits")


def test_a_pickle_of_a_release_finds_its_class() -> None:
    assert pickle.loads(b"cpyminuteman.membership.members\nMember\n.") is import_module("pyminuteman.membership").Member  # noqa: S301


def test_the_api_still_exports_its_server() -> None:
    assert import_module("pyminuteman.api").open_api is import_module("pyminuteman.server.application").open_api


def test_a_name_that_never_existed_is_not_found() -> None:
    with pytest.raises(ModuleNotFoundError):
        import_module("pyminuteman.sources.mesos_yaml")
