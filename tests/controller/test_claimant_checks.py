"""Backends on hosts without a daemon: what their claimants say, and whose word counts."""

from __future__ import annotations

import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.claimant_checks import BAD, GOOD, failing, verdicts
from pyminuteman.health.monitor import Health
from pyminuteman.kv.store import Entry
from pyminuteman.vips.model import BackendKey, VIPKey

ONE, TWO, THREE = (NodeId(bytes([number]) * 16) for number in (1, 2, 3))
DATABASE = BackendKey("10.9.0.1", 5432)
SQL, WEB = VIPKey.tcp("11.0.0.1", 5432), VIPKey.tcp("11.0.0.2", 80)
GOOD_WORD, BAD_WORD = f"{GOOD}{DATABASE}", f"{BAD}{DATABASE}"


def said(healthy: bool, before: dict[str, bytes], *, confirmed: bool = True) -> dict[str, bytes]:
    return verdicts({DATABASE: Health(healthy, confirmed, 0.0, "" if healthy else "refused")}, before)


def test_only_a_backend_that_has_answered_once_can_be_bad() -> None:
    assert said(False, {}) == {}
    good = said(True, {})
    assert good == {GOOD_WORD: b""}
    bad = said(False, good)
    assert bad == {BAD_WORD: b"refused"}
    assert said(False, bad) == bad
    assert said(True, bad) == good


def test_a_verdict_stands_until_there_is_another_over_a_restart_too() -> None:
    for before in ({}, {GOOD_WORD: b""}, {BAD_WORD: b"refused"}):
        assert said(True, before, confirmed=False) == before
    assert verdicts({}, {BAD_WORD: b"refused"}) == {}


@pytest.mark.parametrize(
    ("claimants", "bad", "good", "is_out"),
    [
        ([ONE], [ONE], [], True),
        ([ONE, TWO], [ONE], [], True),  # the other has yet to find out
        ([ONE, TWO], [ONE], [TWO], False),
        ([ONE, TWO], [ONE, TWO], [], True),
        ([ONE], [TWO], [], False),
        ([ONE], [ONE], [THREE], True),
    ],
)
def test_one_good_verdict_of_a_claimant_keeps_a_backend(
    claimants: list[NodeId], bad: list[NodeId], good: list[NodeId], is_out: bool
) -> None:
    nodes = frozenset(map(str, claimants))
    found = failing(
        [Entry(BAD_WORD, node, b"refused") for node in bad],
        lambda key: good if key == GOOD_WORD else (),
        lambda backend: {SQL: nodes, WEB: frozenset()} if backend == DATABASE else {},
    )
    assert found == ({(SQL, DATABASE)} if is_out else set())


def test_a_verdict_that_names_no_backend_is_ignored() -> None:
    assert failing([Entry(f"{BAD}nobody", ONE, b"")], lambda _: (), lambda _: {SQL: frozenset([str(ONE)])}) == set()
