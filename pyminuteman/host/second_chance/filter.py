"""Puts the rules of the second chance into the packet filter, and takes them out. Calls block on the tools."""

from __future__ import annotations

import json
import threading
from collections.abc import Collection
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter import iptables_rules
from pyminuteman.host.filter.firewall import VARIANTS, run_iptables, run_nft
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.nfnetlink import Place
from pyminuteman.host.options import EngineName
from pyminuteman.host.second_chance import rules
from pyminuteman.host.second_chance.listener import Listener
from pyminuteman.host.second_chance.rules import SLOTS, STEP
from pyminuteman.host.tools import run

_WHY: Final = (
    "without the second chance, connections that are sent to a dead backend fail until a health check takes that backend out"
)
_TRIAL: Final = frozenset({("192.0.2.1", 9)})
"""TEST-NET-1 (RFC 5737), so never a real VIP."""


class _Nft:
    name = "nft"
    modules: tuple[str, ...] = rules.NFT_MODULES

    def __init__(self, slot: int, netns: str | None) -> None:
        self._slot, self._netns = slot, netns

    def write(self, services: Collection[Place], _before: Collection[Place]) -> None:
        text = rules.nft_install(self._slot, services) if services else rules.nft_remove(self._slot)
        if error := run_nft(text, self._netns):
            raise HostSetupError(STEP, error)

    def is_whole(self, services: Collection[Place]) -> bool:
        answer = run(["nft", "-j", "-n", "list", "table", "inet", rules.nft_table(self._slot)], netns=self._netns)
        try:
            return answer.ok and rules.nft_is_whole(self._slot, services, json.loads(answer.output))
        except (ValueError, KeyError, TypeError):
            return False


class _IPTables:
    modules: tuple[str, ...] = rules.IPTABLES_MODULES

    def __init__(self, slot: int, netns: str | None, variant: str) -> None:
        self.name = f"iptables{variant}"
        self._slot, self._netns, self._variant = slot, netns, variant

    def write(self, services: Collection[Place], before: Collection[Place]) -> None:
        for version in (4, 6):
            wanted = rules.of_version(services, version)
            if wanted == rules.of_version(before, version):
                continue
            saved = _saved(self._variant, version, self._netns, is_needed=True)
            text = (
                rules.iptables_install(self._slot, version, wanted, saved)
                if wanted
                else rules.iptables_remove(self._slot, saved)
            )
            _restore(self._variant, version, text, self._netns)

    def is_whole(self, services: Collection[Place]) -> bool:
        return all(
            rules.iptables_is_whole(self._slot, version, services, _saved(self._variant, version, self._netns, is_needed=True))
            for version in (4, 6)
            if rules.of_version(services, version)
        )


def _saved(variant: str, version: int, netns: str | None, *, is_needed: bool = False) -> iptables_rules.SavedRules:
    answer = run_iptables(variant, version, "save", netns)  # all tables, because naming one would create it
    if is_needed and not answer.ok:  # only root may list all tables of iptables-legacy
        answer = run_iptables(variant, version, "save", netns, table="mangle")
    if not answer.ok:
        raise HostSetupError(STEP, answer.error)
    return iptables_rules.parse_saved(answer.output)


def _restore(variant: str, version: int, text: str, netns: str | None) -> None:
    if text and not (answer := run_iptables(variant, version, "restore", netns, text)).ok:
        raise HostSetupError(STEP, answer.error)


class RetryFilter:
    """The rules of one slot in one network namespace. With ``auto``, the first tool that accepts them is used from then on."""

    def __init__(self, engine: EngineName, slot: int, netns: str | None = None) -> None:
        self._tools: list[_Nft | _IPTables] = [] if engine == "iptables" else [_Nft(slot, netns)]
        self._tools += [] if engine == "nft" else [_IPTables(slot, netns, variant) for variant in VARIANTS]
        self._services: frozenset[Place] = frozenset()
        self._is_certain = True
        self._has_worked = False
        self._lock = threading.Lock()

    @property
    def tool(self) -> str:
        return self._tools[0].name

    def set_to(self, services: frozenset[Place]) -> None:
        """Report the failing connections of exactly these services. Without any, the rules are removed.

        Raises:
            HostSetupError: No tool accepts the rules.
        """
        with self._lock:
            self._write(services)

    def _write(self, services: frozenset[Place]) -> None:
        if self._is_certain and services == self._services:
            return
        # After a failure or an outside change, port 0 makes each IP version that may have rules count as changed.
        before = self._services if self._is_certain else {(address, 0) for address, _ in self._services}
        self._is_certain, self._services = False, self._services | services
        reasons = []
        for tool in self._tools:
            try:
                tool.write(services, before)
            except HostSetupError as error:
                reasons.append(f"{tool.name}: {error.reason}")
            else:
                self._tools, self._services, self._is_certain = [tool], services, True
                self._has_worked = True
                return
        needed = (
            dict.fromkeys(name for name in tool.modules if not Path("/sys/module", name).exists()) for tool in self._tools
        )
        lines = dict.fromkeys(f"modprobe -a {' '.join(names)}" for names in needed if names)
        raise HostSetupError(STEP, f"the packet filter refuses its rules: {'; '.join(reasons)}", "; or ".join(lines))

    def audit(self) -> bool:
        """Restore the rules if another program has removed or changed some; return whether it had.

        Raises:
            HostSetupError: They cannot be read or written.
        """
        with self._lock:
            if not self._has_worked or not self._services or self._tools[0].is_whole(self._services):
                return False
            self._is_certain = False
            self._write(self._services)
            return True


def check_second_chance(engine: EngineName, netns: str | None = None) -> Finding:
    """Try the listener and the rules, for an address that is no VIP, in a slot that a daemon would take last."""
    identity = "host.second_chance"
    try:
        with closing(Listener(netns, reversed(SLOTS))) as listener:
            trial = RetryFilter(engine, listener.slot, netns)
            trial.set_to(_TRIAL)
            trial.set_to(frozenset())
    except HostSetupError as error:
        return Finding(identity, Severity.WARNING, f"connections get no second chance: {error.reason}", _WHY, error.hint)
    return Finding(identity, Severity.OK, f"failing connections can get a second chance, through {trial.tool}", _WHY)


def remove_leftovers(netns: str | None = None) -> bool:
    """Remove the rules that killed processes have left, which have no effect; return whether there were any."""
    tables = run(["nft", "list", "tables"], netns=netns).output.splitlines()
    text = "".join(rules.nft_remove(slot) for slot in SLOTS if f"table inet {rules.nft_table(slot)}" in tables)
    removed = bool(text) and not run_nft(text, netns)
    for variant in VARIANTS:
        for version in (4, 6):
            with suppress(HostSetupError):  # a tool that does not work has left nothing
                saved = _saved(variant, version, netns)
                text = "".join(rules.iptables_remove(slot, saved) for slot in SLOTS)
                _restore(variant, version, text, netns)
                removed |= bool(text)
    return removed
