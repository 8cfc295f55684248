"""When the rules for second chances and for containers are written, retried and removed.

The packet filter is a double here. What the rules do to real packets is tested in ``kernel/test_second_chance.py``.
"""

import socket
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from pyminuteman.controller.backends.watchers.prober import Prober
from pyminuteman.controller.kernel import rules_keeper, shortcuts
from pyminuteman.controller.kernel.rules_keeper import RuleSet, RulesKeeper
from pyminuteman.controller.second_chance import runner as second_chance
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.findings import StepStatus
from pyminuteman.host.second_chance.rules import DATAGRAMS
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, BackendKey
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.controller.kernel_rig import API, WEB, vip
from tests.support.virtual_time import on_virtual_clock, running
from tests.support.waiting import until_async


class Firewall:
    """Stands for the packet filter, its silent listener and the bridge, and drives the tasks that keep them."""

    slot = 0
    fallback = ""
    carriers = SimpleNamespace(error="")

    def __init__(self, quiet: socket.socket, no_samples: socket.socket, no_checks: socket.socket) -> None:
        self.fileno = quiet.fileno
        self.samples = no_samples
        self.checks = no_checks
        self.retried: set[str] = set()
        self.hairpins: set[str] = set()
        self.conntrack = "1"
        self.is_locked = False
        self.writes = 0
        self.table = DesiredTable(own_addresses=["10.0.0.1"])
        self.task = second_chance.SecondChance(Prober(self.table), engine="nftables", emit=lambda *_: None)
        self.wanted: list[frozenset[str]] = []
        self.written: list[frozenset[str]] = []
        self.shortcuts = shortcuts.Shortcuts(self, lambda: self.written.append(self.wanted[-1]))

    async def follow(self, *vips: VIP, served: Collection[object] = (WEB, API), audit: bool = False) -> None:
        self.table.replace(map(Claim, vips))
        state = self.table.refresh(lambda _: Reach.UP)
        for follower in (self.task, self.shortcuts):
            follower.follow(state, frozenset(served), audit=audit)
        await self.task.caught_up()

    def set_to(self, places: Collection[tuple[str, int]]) -> None:
        self._write()
        self.retried = {address for address, _ in places}

    def want(self, vips: frozenset[str], _served: object, _borrowed: object) -> None:
        self.wanted.append(vips)

    def set_hairpin(self, containers: Collection[str]) -> frozenset[str]:
        if containers:
            self._write()
        self.hairpins |= set(containers)
        return frozenset()

    def audit(self) -> bool:
        return False

    def close(self) -> None:
        pass

    def _write(self) -> None:
        self.writes += 1
        if self.is_locked:
            raise HostSetupError("firewall", "it is locked")


@asynccontextmanager
async def keeping() -> AsyncIterator[Firewall]:
    quiet, other = socket.socketpair()
    with quiet, other, other.dup() as third, pytest.MonkeyPatch.context() as patch:
        firewall = Firewall(quiet, other, third)
        patch.setattr(second_chance, "Listener", lambda *_: firewall)
        patch.setattr(second_chance, "RetryFilter", lambda *_: firewall)
        patch.setattr(second_chance, "read_sysctl", lambda *_: firewall.conntrack)
        patch.setattr(second_chance, "find_flows", lambda *_, **__: [])
        patch.setattr(second_chance, "delete_flows", lambda *_, **__: [])
        patch.setattr(second_chance, "load_module", lambda *_: None)
        patch.setattr(shortcuts, "set_hairpin", firewall.set_hairpin)
        async with running(firewall.task.run), running(firewall.shortcuts.run):
            yield firewall


@on_virtual_clock
async def test_only_served_vips_that_ask_for_a_second_chance_have_rules_and_only_while_we_run() -> None:
    async with keeping() as firewall:
        await firewall.follow(vip(WEB, 1, 2), vip(API, 1, 2), served={WEB})
        assert firewall.retried == {WEB.address}
        await firewall.follow(vip(WEB, 1, 2, second_chance=False), vip(API, 1, 2))
        assert firewall.retried == {API.address}
        writes = firewall.writes
        await trio.sleep(600)
        assert (firewall.writes, firewall.task.status(), any(firewall.written), firewall.hairpins) == (writes, [], False, set())
    assert firewall.retried == set()


@on_virtual_clock
async def test_icmp_errors_are_reported_only_while_a_served_udp_vip_may_pass_a_backend_over() -> None:
    syslog = ServiceKey.udp("11.0.0.9", 514)
    async with keeping() as firewall:
        await firewall.follow(vip(syslog, 1, 2), served={syslog})
        assert firewall.retried == {DATAGRAMS[4][0]}
        await firewall.follow(vip(syslog, 1, 2), served=())
        assert firewall.retried == set()
        await firewall.follow(vip(syslog, 1, 2, second_chance=False), served={syslog})
        assert firewall.retried == set()


@on_virtual_clock
async def test_rules_that_cannot_be_written_show_in_the_status_and_are_retried_with_back_off() -> None:
    async with keeping() as firewall:
        firewall.is_locked = True
        await firewall.follow(vip(WEB, 1, 2))
        await trio.sleep(15)
        assert [step.ok for step in firewall.task.status()] == [False]
        assert 5 <= firewall.writes <= 6
        firewall.is_locked = False
        await until_async(lambda: firewall.retried == {WEB.address} and not firewall.task.status())


@on_virtual_clock
async def test_there_are_no_rules_while_conntrack_is_off_and_the_status_says_so() -> None:
    async with keeping() as firewall:
        for conntrack, retried, steps in (("0", set(), [True]), ("1", {WEB.address}, []), ("0", set(), [True])):
            firewall.conntrack = conntrack
            await firewall.follow(vip(WEB, 1, 2), audit=True)
            assert (firewall.retried, [step.ok for step in firewall.task.status()]) == (retried, steps)


@on_virtual_clock
async def test_a_local_container_gets_hairpin_mode_and_a_rule_for_its_vip() -> None:
    plain = vip(WEB, 1, second_chance=False)
    mapped = replace(plain, backends=(replace(plain.backends[0], local=BackendKey("172.17.0.2", 80)),))
    async with keeping() as firewall:
        firewall.is_locked = True
        served = frozenset({WEB})
        await firewall.follow(mapped, served=served)
        await until_async(firewall.shortcuts.status)
        firewall.is_locked = False
        await until_async(lambda: not firewall.shortcuts.status())
        assert (firewall.written, firewall.hairpins) == ([{WEB.address}], {"172.17.0.2"})
        await firewall.follow(mapped, served=served)
        assert len(firewall.written) == 1
        await firewall.follow(mapped, served=served, audit=True)
        await firewall.follow(plain, served=served)
        assert firewall.written == [{WEB.address}, {WEB.address}, set()]


@on_virtual_clock
async def test_removed_rules_are_restored_at_once_again_after_a_fight_has_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    rules = SimpleNamespace(are_there=True, changes=0, fingerprint=lambda: rules.changes, close=lambda: None)
    monkeypatch.setattr(rules_keeper, "RulesetWatch", lambda *_, **__: rules)

    def restore() -> bool:
        were_there, rules.are_there = rules.are_there, True
        return not were_there

    async def is_restored_at_once() -> bool:
        began, rules.are_there, rules.changes = trio.current_time(), False, rules.changes + 1
        await until_async(lambda: rules.are_there)
        return trio.current_time() - began < 1

    async with running(RulesKeeper([RuleSet("all", "all", restore)], tell=lambda _: None).run):
        assert [await is_restored_at_once() for _ in range(12)] == [True] * 10 + [False] * 2
        await trio.sleep(20)
        assert [await is_restored_at_once() for _ in range(3)] == [True] * 3


@on_virtual_clock
async def test_a_rule_set_that_cannot_be_written_shows_in_the_status_and_delays_no_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rules = SimpleNamespace(
        are_there=True, is_locked=True, attempts=0, changes=0, fingerprint=lambda: rules.changes, close=lambda: None
    )
    monkeypatch.setattr(rules_keeper, "RulesetWatch", lambda *_, **__: rules)

    def restore() -> bool:
        were_there, rules.are_there = rules.are_there, True
        return not were_there

    def refuse() -> bool:
        rules.attempts += 1
        rules.changes += 1  # as a write does that fails half way
        if rules.is_locked:
            raise HostSetupError("firewall", "it is locked", "wait")
        return False

    told: list[str] = []
    keeper = RulesKeeper([RuleSet("some", "first", refuse), RuleSet("others", "second", restore)], tell=told.append, name="web")
    async with running(keeper.run):
        await trio.sleep(200)
        assert keeper.status() == [StepStatus("first", ok=False, reason="namespace web: it is locked; wait")]
        assert told == ["the packet filter rules of some could not be checked or written: it is locked; wait"]
        assert 8 <= rules.attempts <= 14
        rules.are_there, rules.changes = False, rules.changes + 1
        await trio.sleep(1)
        assert [text.partition(". ")[0] for text in told[1:]] == [
            "another program removed or changed our packet filter rules; restored those of others"
        ]
        rules.is_locked = False
        keeper.look_at("first")
        await trio.sleep(0.01)
        assert keeper.status() == []
