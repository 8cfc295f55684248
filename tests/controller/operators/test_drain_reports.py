"""How far drains are, by the reports of nodes."""

from dataclasses import replace

import pytest

from pyminuteman._util.packing import packb
from pyminuteman.controller.operators.drain_reports import (
    DrainProgress,
    overflow_key,
    pack_overflow,
    progress,
    read_overflow,
    report,
    report_key,
)
from pyminuteman.controller.operators.overrides import Override
from pyminuteman.vips.model import BackendKey, VIPKey
from tests.support.messages import node_id

DRAIN = Override("ann", 1700000000.25, "disk")
BUSY, DONE, SILENT = node_id(1), node_id(2), node_id(3)


def test_a_node_without_a_drain_report_is_unknown() -> None:
    reports = {BUSY: report(DRAIN, connected=True), DONE: report(DRAIN, connected=False)}
    assert progress(DRAIN, reports, (BUSY, DONE, SILENT)) == DrainProgress(DRAIN, frozenset({BUSY}), frozenset({SILENT}))
    assert progress(DRAIN, reports, (DONE,)) == DrainProgress(DRAIN)


@pytest.mark.parametrize(
    "value",
    [
        report(Override("ann", 1600000000.0), connected=False),
        b"",
        b"\xc1",
        packb(7),
        packb([DRAIN.at]),
        packb([DRAIN.at, "no"]),
    ],
)
def test_stale_and_malformed_drain_reports_are_ignored(value: bytes) -> None:
    assert progress(DRAIN, {DONE: value}, (DONE,)) == DrainProgress(DRAIN, unknown=frozenset({DONE}))


def test_drain_reports_may_have_extra_fields() -> None:
    assert progress(DRAIN, {DONE: packb([DRAIN.at, False, 17])}, (DONE,)) == DrainProgress(DRAIN)


def test_each_drain_has_a_key_of_its_own() -> None:
    backend, vip = BackendKey("10.0.0.7", 8080), VIPKey.tcp("11.0.0.1", 80)
    keys = {report_key(target) for target in (node_id(1), node_id(2), (None, backend), (vip, backend))}
    assert len(keys) == 4
    assert all(len(key) < 50 for key in keys)


def test_a_register_has_the_reports_of_a_full_node_and_a_bad_line_costs_no_other() -> None:
    key, value = report_key(SILENT), report(DRAIN, connected=True)
    registers = {overflow_key(BUSY): b"\xff\n" + pack_overflow({key: value}), overflow_key(DONE): True}
    assert read_overflow(registers) == {key: {BUSY: value}}


def test_the_cut_connections_of_all_nodes_are_added_up_and_a_bad_count_is_left_out() -> None:
    cut = replace(DRAIN, cuts=True)
    reports = {BUSY: report(cut, connected=False, cut=3), DONE: report(cut, connected=False, cut=4)}
    for bad in ("many", -1, True):
        reports[SILENT] = packb([cut.at, False, True, bad])
        assert progress(cut, reports, reports) == DrainProgress(cut, cut=7)
