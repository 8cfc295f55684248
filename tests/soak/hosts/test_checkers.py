from tests.soak.checkers.bystanders import REPAIR_SECONDS, STALL_SECONDS, BystandersServed
from tests.soak.checkers.twin import nothing_installed, unlike_twin

ADDRESS = "ip minuteman inet 198.18.0.1/32 scope host minuteman"
ROUTE = "ip local 198.18.0.1 dev lo table local proto 77 scope host"


def test_a_line_too_many_or_too_few_is_a_difference() -> None:
    assert unlike_twin({ADDRESS}, {ROUTE}, {}) == [f"lacks {ROUTE}", f"has {ADDRESS}"]
    assert nothing_installed(0, set(), {ADDRESS})
    assert not nothing_installed(0, {ADDRESS}, {ADDRESS})


def test_a_source_may_stay_only_while_its_vip_does() -> None:
    host = {f"{ROUTE} src 198.19.0.7", "ip minuteman inet 198.19.0.7/32 scope host minuteman"}
    assert not unlike_twin(host, {ROUTE}, {})
    assert len(unlike_twin(host, set(), {})) == 2


def test_a_replaced_ipv6_source_may_not_outlast_a_change_of_announce() -> None:
    host = {"ip local fd01:c::7 dev minuteman table local proto 77 src fd01:c::7 metric 1024 pref medium"}
    assert not unlike_twin(host, set(), {})
    assert unlike_twin(host, set(), {"host.announce": "route"})


def test_a_host_may_hold_only_an_address_that_still_floats() -> None:
    host = {"ip eth0 inet 10.61.9.1/32 scope global dynamic eth0"}
    assert not unlike_twin(host, set(), {"host.floating": ["10.61.9.1"]})
    assert unlike_twin(host, set(), {})


def test_a_whole_host_may_neither_fail_nor_stall_a_client() -> None:
    rules = BystandersServed(patience=1)
    rules.expect_repair(0)
    rules.end_outage()
    assert not rules.objection("", heard_at=0, now=1)
    assert rules.objection("reset", heard_at=0, now=1)
    assert rules.objection("", heard_at=0, now=STALL_SECONDS + 1)


def test_the_time_for_a_repair_begins_when_the_daemon_runs() -> None:
    rules = BystandersServed(patience=1)
    rules.begin_outage()
    assert not rules.objection("reset", heard_at=0, now=100)
    rules.expect_repair(100)
    rules.expect_repair(110)  # a later step does not extend it
    assert not rules.objection("", heard_at=0, now=100 + REPAIR_SECONDS)
    assert rules.objection("", heard_at=0, now=101 + REPAIR_SECONDS)
