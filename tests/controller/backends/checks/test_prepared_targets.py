"""A large push must not hold the event loop while its checks are built."""

from unittest.mock import patch

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.backends.checks import targets as check_targets
from pyminuteman.health import targets as health_targets
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.sources.document import parse_vip


def test_each_piece_builds_the_checks_of_one_vip() -> None:
    vips = [parse_vip({"listen": f"tcp://198.18.0.1:{port}", "backend": "10.0.0.5"}, "") for port in (1, 2, 3)]
    targets = check_targets.CheckTargets(())
    at_once(targets.follow([check_targets.ListedVIPs("deploy", SourceHealthConfig(), vips)]))
    with patch.object(health_targets, "Target", wraps=health_targets.Target) as built:
        assert [built.call_count for _ in targets.prepare(frozenset())] == [1, 2, 3]
        assert len(targets.elsewhere(frozenset())) == built.call_count == 3
