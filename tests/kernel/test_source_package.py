"""A daemon loads the source that docs/sources/your-own.md shows, from an installed package."""

import os
from pathlib import Path

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.sites.three_daemons import rows
from tests.support.source_packages import install_example

pytestmark = pytest.mark.kernel


def test_a_daemon_serves_the_documented_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install_example(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with DaemonCluster(1, tmp_path) as cluster:
        inventory, address = tmp_path / "inventory.json", cluster.address(0)
        inventory.write_text(f'{{"web": ["{address}"]}}')
        with (cluster.directory(0) / "config.toml").open("a") as config:
            config.write(f'\n[[source]]\nname = "hosts"\nplace = "inventory:{inventory}?port=8080"\n')
        cluster.start([0])
        cluster.wait_until(lambda: f"{address}:8080" in rows(cluster, 0), "the kernel has the inventory's backend")
