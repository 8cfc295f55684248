"""Derives the marks ``servers``, ``variant``, ``real_time``, ``quick`` and ``costly`` from what a test needs and takes."""

import re
from functools import cache
from pathlib import Path

import pytest

from tests.support import durations
from tests.support.forwarding import FORWARDS, MASQUERADE

_SERVER_FIXTURES = frozenset({"shared_etcd", "own_etcd", "running_dockerd", "real_consul"})
_BEYOND_MAKE_TEST = ("servers", "dev_tools", "quiet", "variant")
_NOT_INSTALLED = re.compile(r"^pytestmark = .*\bmark\.(servers|dev_tools)\b", re.MULTILINE)
_QUICK_ON_A_KERNEL_SECONDS = 3.0
"""In a guest, it takes that long to start a few programs."""
_COSTLY_SECONDS = 40.0
_COSTLY_IN_A_GUEST_SECONDS = 20.0
"""A guest keeps a core busy all the time, but a test on the host mostly waits for its servers."""
_saved_durations = cache(durations.load)


def parameters_of(item: pytest.Item) -> dict[str, object]:
    return item.callspec.params if hasattr(item, "callspec") else {}


def has_any(item: pytest.Item, *marks: str) -> bool:
    return any(mark.name in marks for mark in item.iter_markers())


def seconds_of(item: pytest.Item) -> float:
    return _saved_durations().get(durations.name_of(item), 0.0)


def needs_a_server(item: pytest.Item) -> bool:
    return not _SERVER_FIXTURES.isdisjoint(getattr(item, "fixturenames", ()))


def is_variant(item: pytest.Item) -> bool:
    """Whether it repeats a test of nftables with iptables, or one of masquerading with direct routing or a tunnel."""
    parameters = parameters_of(item)
    mark = item.get_closest_marker("forwards")
    if mark and parameters["forward"] not in {MASQUERADE, mark.kwargs.get("in_ci")}:
        return True
    return parameters.get("packet_filter", parameters.get("kind")) in ("iptables-nft", "iptables-legacy")


def is_real_time(item: pytest.Item) -> bool:
    """Whether it waits for real daemons, servers or packets, which a busy machine can starve."""
    if has_any(item, "deterministic", "only_ipvs", "dev_tools"):
        return False
    if getattr(item.obj, "is_hypothesis_test", False):
        return False
    return has_any(item, "kernel", "servers", "quiet")


def is_plain(item: pytest.Item) -> bool:
    """Whether it needs no kernel, and nothing else that `make test` lacks."""
    return not has_any(item, "kernel", *_BEYOND_MAKE_TEST)


def is_quick(item: pytest.Item) -> bool:
    if has_any(item, "any_kernel"):  # They run in a guest, because this machine's kernel may lack what they test.
        return False
    if is_plain(item):
        return seconds_of(item) < durations.QUICK_SECONDS
    if has_any(item, *_BEYOND_MAKE_TEST):
        return False
    return has_any(item, "only_ipvs") and seconds_of(item) < _QUICK_ON_A_KERNEL_SECONDS


def is_costly(item: pytest.Item) -> bool:
    """Whether it keeps other projects' servers busy for so long that CI has no time for it."""
    limit = _COSTLY_IN_A_GUEST_SECONDS if has_any(item, "kernel") else _COSTLY_SECONDS
    return has_any(item, "servers") and seconds_of(item) > limit


MARKS = {"servers": needs_a_server, "variant": is_variant, "real_time": is_real_time, "quick": is_quick, "costly": is_costly}
"""Each may depend on those before it."""


def may_import_more(path: Path) -> bool:
    """Whether all tests of this file need more than `make test` installs, so that even its imports may fail."""
    return path.match("test_*.py") and _NOT_INSTALLED.search(path.read_text()) is not None


def runs_with_its_packet_filter(item: pytest.Item) -> bool:
    """Every case of the fixture ``packet_filter`` runs with nftables, and those with the mark ``iptables`` with the others."""
    return parameters_of(item).get("packet_filter", "nft") == "nft" or has_any(item, "iptables")


def runs_with_its_forward(item: pytest.Item) -> bool:
    """A case of the fixture ``forward`` runs if the mark ``forwards`` names it. Without the mark, only masquerading runs."""
    forward, mark = parameters_of(item).get("forward"), item.get_closest_marker("forwards")
    return forward not in FORWARDS or forward in (mark.args if mark else [MASQUERADE])
