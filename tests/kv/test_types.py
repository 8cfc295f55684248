"""What a type checker makes of keys, and what happens to a program that has none."""

import subprocess
import sys

import pytest

from pyminuteman.kv import SharedKey, open_store
from pyminuteman.membership import open_membership
from tests.conftest import ROOT

PROGRAM = """
from typing import assert_type

from pyminuteman.kv import Add, Assign, BlockingStore, InMap, Kind, Operation, Remove, SharedKey, SharedValue, Store, open_store
from pyminuteman.membership import BlockingMembership, Membership


async def typed(membership: Membership, store: Store) -> None:
    assert_type(store.read(SharedKey.counter("n")), int | None)
    assert_type(store.read(SharedKey.set("s")), frozenset[bytes] | None)
    assert_type(await store.update(SharedKey.counter("n"), Remove(), Add(1)), int | None)
    await store.update(SharedKey.map("m"), InMap(SharedKey.counter("n"), Add(1)))
    await store.update(SharedKey.counter("n"), Assign(b""))  # type: ignore
    InMap(SharedKey.counter("n"), Assign(b""))  # type: ignore
    store.read("name")  # type: ignore
    async with open_store(membership) as opened:
        assert_type(opened.read(SharedKey.register("r")), bytes | None)


def blocking(membership: BlockingMembership) -> None:
    with open_store(membership) as store:
        assert_type(store, BlockingStore)
        assert_type(store.update(SharedKey.counter("n"), Add(1)), int | None)
        store.update(SharedKey.counter("n"), Assign(b""))  # type: ignore


async def as_before(store: Store, key: SharedKey, operation: Operation) -> SharedValue | None:
    keys: list[SharedKey] = [SharedKey.counter("n"), SharedKey.flag("f"), SharedKey(Kind.SET, "s")]
    await store.update(SharedKey(Kind.COUNTER, "n"), Add(1))
    await store.update(keys[0], operation)
    store.shared()[SharedKey.counter("n")]
    return store.read(key)
"""


@pytest.mark.dev_tools
def test_mypy_knows_what_a_key_reads_as_and_which_operations_it_takes(tmp_path):
    """With ``--strict``, a comment that ignores no error is an error."""
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", "--strict", "--disable-error-code=ignore-without-code", tmp_path / "program.py"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def test_arguments_that_could_find_nothing_raise():
    with open_membership(name="a", bind="127.0.0.1:0") as membership, open_store(membership) as store:
        calls = (store.read, "name"), (store.get_all, b"key"), (store.get, store.me.hex(), "key"), (store.watch, b"key")
        for method, *arguments in calls:
            with pytest.raises(TypeError, match="expected"):
                method(*arguments)
        assert store.read(SharedKey.counter("name")) is None
