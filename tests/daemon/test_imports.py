"""The garbage collector while the daemon loads. ``tests/kernel/test_loaded_code.py`` tests what it loads."""

from __future__ import annotations

import gc

import pytest

from pyminuteman.daemon.imports import loading


def test_the_collector_runs_again_after_a_start_that_fails() -> None:
    def start() -> None:
        with loading():
            assert not gc.isenabled()
            raise KeyError

    with pytest.raises(KeyError):
        start()
    gc.unfreeze()  # the objects of other tests
    assert gc.isenabled()
