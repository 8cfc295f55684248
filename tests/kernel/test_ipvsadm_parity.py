"""What we write is what ipvsadm writes, byte for byte, and each reads the other's."""

import pytest
from hypothesis import given, settings

from pyminuteman.ipvs import IPVSTable, Scope
from pyminuteman.testing.network_namespace import fresh_network_namespace
from tests.support.ipvs.ipvsadm_parity import check_both_ways, everything_ipvsadm_has, sayable, table_with
from tests.support.kernel import ipvsadm
from tests.support.strategies import tables

pytestmark = [pytest.mark.only_ipvs, pytest.mark.kernel]


def test_a_table_with_every_feature_is_written_as_ipvsadm_writes_it() -> None:
    with table_with(everything_ipvsadm_has()) as table:
        text = table.export()
        assert text.splitlines() == ipvsadm("-Sn").splitlines()
        assert text == ipvsadm("-Sn")


@settings(max_examples=40)
@given(desired=tables(max_services=8, max_destinations=8))
def test_any_table_is_written_as_ipvsadm_writes_it(desired: dict) -> None:
    fresh_network_namespace()
    with table_with(desired) as table:
        assert table.export() == ipvsadm("-Sn")


@settings(max_examples=25)
@given(desired=tables())
def test_ipvsadm_makes_the_same_table_of_what_we_wrote_and_so_do_we(desired: dict) -> None:
    check_both_ways(sayable(desired))


def test_ipvsadm_makes_the_same_table_of_every_feature() -> None:
    check_both_ways(sayable(everything_ipvsadm_has()))


def test_the_lines_of_a_plan_are_ipvsadm_commands() -> None:
    desired = sayable(everything_ipvsadm_has())
    with IPVSTable(scope=Scope.everything()) as table:
        there = str(table.plan(desired))
        ipvsadm("-R", stdin=there)
        assert table.snapshot() == table.pack(desired)
        back = str(table.plan({}))
        ipvsadm("-R", stdin=back)
        assert table.snapshot() == {}
