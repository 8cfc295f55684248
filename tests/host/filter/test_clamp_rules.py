"""The iptables text of the MSS clamp and of services at others' addresses, without a kernel."""

from dataclasses import replace

import pytest

from pyminuteman.host.filter import clamp, iptables_rules
from pyminuteman.host.filter.sets import NOTHING, Listed, Parts, Port
from tests.support.iptables_model import OTHERS, carried_out

THEIRS = {"mangle": {"POSTROUTING": ["-j MARK --set-mark 1"]}}
WEB, DNS = Port("192.0.2.10", "tcp", 80), Port("192.0.2.10", "udp", 53)
WANTED = Listed(frozenset({"11.0.0.1"}), shared=frozenset({WEB, DNS}), marks=frozenset({7}))


@pytest.mark.parametrize("all_but", [None, frozenset({"12.0.0.1"})])
def test_the_clamp_is_installed_once_and_removed_cleanly(all_but: frozenset[str] | None) -> None:
    content = replace(WANTED, all_but=all_but)
    saved = carried_out(THEIRS, clamp.install(4, content, THEIRS))
    assert carried_out(saved, clamp.install(4, content, saved)) == saved
    assert [clamp.is_whole(4, saved, other) for other in (content, NOTHING)] == [True, False]
    assert clamp.addresses(saved) == {"11.0.0.1"}
    assert carried_out(saved, clamp.remove(saved)) == THEIRS
    assert clamp.remove(THEIRS) == ""


def test_updates_of_the_clamp_equal_a_fresh_install() -> None:
    before = Listed(frozenset({"11.0.0.2"}))
    saved = carried_out(THEIRS, clamp.install(4, before, THEIRS))
    assert clamp.is_whole(4, carried_out(saved, clamp.update(4, WANTED, before)), WANTED)
    add, remove = clamp.probe()
    assert carried_out(carried_out(THEIRS, add), remove) == THEIRS


@pytest.mark.parametrize("parts", [Parts(), Parts(masquerade=False), Parts(bypass=False)])
def test_shared_services_and_marks_are_read_back(parts: Parts) -> None:
    saved = carried_out(OTHERS, iptables_rules.install(4, WANTED, parts, OTHERS))
    assert iptables_rules.is_whole(4, saved, parts)
    assert iptables_rules.listed(saved) == WANTED
    assert not any("192.0.2.10" in rule for rules in saved["filter"].values() for rule in rules)
    assert iptables_rules.listed(carried_out(saved, iptables_rules.update(4, NOTHING, WANTED, parts))) == NOTHING


def test_only_listed_services_of_a_shared_address_count_as_masqueraded() -> None:
    ports = (WEB, WEB._replace(port=25), Port("11.0.0.1", "tcp", 25), Port("12.0.0.1", "tcp", 25))
    assert list(map(WANTED.masquerades, ports)) == [True, False, True, False]
    assert list(map(replace(WANTED, all_but=frozenset({WEB.address})).masquerades, ports)) == [True, False, True, True]
