"""A file in a directory that this user may not enter is not taken for a missing one."""

import os

from pyminuteman._system.paths import is_missing
from pyminuteman.host.files import daemon_runs
from pyminuteman.sources.kubernetes.access import default_kubeconfigs
from tests.support.closed_directory import closed


def test_only_what_is_certainly_absent_is_missing(tmp_path):
    (tmp_path / "file").touch()
    assert [is_missing(tmp_path / name) for name in ("file", "other", "file/inside")] == [False, True, True]
    with closed(tmp_path):
        assert not is_missing(tmp_path / "other")


def test_a_daemon_may_run_at_a_socket_that_cannot_be_seen(tmp_path):
    assert not daemon_runs(tmp_path / "api.sock")
    with closed(tmp_path):
        assert daemon_runs(tmp_path / "api.sock")


def test_a_kubeconfig_that_cannot_be_seen_is_not_skipped(tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECONFIG", f"{tmp_path}/config:{os.devnull}")
    with closed(tmp_path):
        assert default_kubeconfigs()[0] == tmp_path / "config"
