"""A drain or a weight that is reported as done is on the disk or at another node, or its answer says that it is not."""

import shutil
import threading

import pytest

from pyminuteman import VIP, Backend, open_node
from pyminuteman.controller.operators.overrides import read_overrides
from pyminuteman.kv import StoreDatabaseError
from pyminuteman.kv.gossip import crdt, trio_driver
from pyminuteman.kv.gossip.persistence import StoreDatabase
from pyminuteman.testing import FakeKernel
from tests.support.patience import PATIENT_NODE
from tests.support.waiting import until

WEB = VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.5", 8080), Backend("10.0.0.6", 8080)])
BLUE = "10.0.0.5:8080"


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(trio_driver, "_SECURE_SECONDS", 60.0)


def node_at(directory, **more):
    return open_node(kernel=FakeKernel(), state_directory=directory, settings=PATIENT_NODE, **more)


def left_by_a_crash(directory):
    copy = shutil.copytree(directory, directory.with_name("copy"), dirs_exist_ok=True, ignore=shutil.ignore_patterns("*-shm"))
    with StoreDatabase(copy / "store.db") as database:
        return read_overrides({key: crdt.read(key.kind, state) for key, state in database.load().states})


def fill_the_disk(monkeypatch):
    def refuse(*_):
        raise StoreDatabaseError("the disk is full")

    monkeypatch.setattr(StoreDatabase, "write", refuse)


def is_drained(node):
    return node.vips()[0].backends[0].drain is not None


def test_what_is_done_is_on_the_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(trio_driver, "_STORE_INTERVAL_SECONDS", 3600)
    with node_at(tmp_path / "state") as node:
        node.set_vips([WEB])
        assert node.drain(backend=BLUE) is None
        assert left_by_a_crash(tmp_path / "state").backend_drains
        assert node.set_weight(BLUE, 5) is None
        assert left_by_a_crash(tmp_path / "state").weights
        assert node.undrain(backend=BLUE) is None
        assert not left_by_a_crash(tmp_path / "state").backend_drains


def test_on_a_full_disk_it_takes_effect_with_a_warning(tmp_path, monkeypatch, caplog):
    with node_at(tmp_path) as node:
        node.set_vips([WEB])
        fill_the_disk(monkeypatch)
        warning = node.drain(backend=BLUE)
        assert is_drained(node)
        assert "a restart will lose it" in warning
        assert "the disk is full" in warning
        assert warning in caplog.text
        assert node.set_weight(BLUE, 5) == node.undrain(backend=BLUE) == warning


def test_there_is_no_warning_if_another_node_has_it(tmp_path, monkeypatch):
    with (
        node_at(tmp_path / "a", name="a", bind="127.0.0.1:0") as a,
        node_at(tmp_path / "b", name="b", bind="127.0.0.1:0", contacts=[a.endpoint]) as b,
    ):
        a.set_vips([WEB])
        until(b.vips)
        fill_the_disk(monkeypatch)
        assert a.drain(backend=BLUE) is None
        until(lambda: is_drained(b))


def test_a_disk_that_hangs_delays_only_the_answer(tmp_path, monkeypatch):
    monkeypatch.setattr(trio_driver, "_SECURE_SECONDS", 0.7)
    released = threading.Event()
    with node_at(tmp_path) as node:
        node.set_vips([WEB])
        monkeypatch.setattr(StoreDatabase, "write", lambda *_: released.wait())
        try:
            assert "the disk has not taken it" in node.drain(backend=BLUE)
            assert is_drained(node)
        finally:
            released.set()
