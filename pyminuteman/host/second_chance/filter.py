"""Puts the rules of the second chance into the packet filter, and takes them out. Calls block on the tools."""

import threading
from collections.abc import Collection
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from pyminuteman.addresses import address_family
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.tool import IPTables, Nft, variants
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint
from pyminuteman.host.options import EngineName
from pyminuteman.host.second_chance import rules
from pyminuteman.host.second_chance.listener import Listener
from pyminuteman.host.second_chance.rules import SLOTS, STEP
from pyminuteman.host.tools import find

_WHY: Final = (
    "without the second chance, connections that are sent to a dead backend fail until a health check takes that backend out"
)
_TRIAL: Final = frozenset({("192.0.2.1", 9)})
"""TEST-NET-1 (RFC 5737), so never a real VIP."""


class _Nft:
    name = "nft"
    modules: tuple[str, ...] = rules.NFT_MODULES

    def __init__(self, slot: int, netns: str | None) -> None:
        self._slot, self._nft = slot, Nft(netns)

    def write(self, services: Collection[RawEndpoint], _before: Collection[RawEndpoint]) -> None:
        self._nft.write(rules.nft_install(self._slot, services) if services else rules.nft_remove(self._slot))

    def is_whole(self, services: Collection[RawEndpoint]) -> bool:
        try:
            return bool(self._nft.read(rules.nft_table(self._slot), partial(rules.nft_is_whole, self._slot, services)))
        except HostSetupError:  # writing the rules anew either repairs that, or shows its cause
            return False


class _IPTables:
    modules: tuple[str, ...] = rules.IPTABLES_MODULES

    def __init__(self, slot: int, tool: IPTables) -> None:
        self.name = tool.name
        self._slot, self._tools = slot, (tool, replace(tool, version=6))

    def write(self, services: Collection[RawEndpoint], before: Collection[RawEndpoint]) -> None:
        for tool in self._tools:
            wanted = rules.of_version(services, tool.version)
            if wanted == rules.of_version(before, tool.version):
                continue
            saved = tool.read(["mangle"])
            if wanted:
                tool.write(rules.iptables_install(self._slot, tool.version, wanted, saved))
            else:
                tool.write(rules.iptables_remove(self._slot, saved))

    def is_whole(self, services: Collection[RawEndpoint]) -> bool:
        return all(
            rules.iptables_is_whole(self._slot, tool.version, services, tool.read(["mangle"]))
            for tool in self._tools
            if rules.of_version(services, tool.version)
        )


class RetryFilter:
    """The rules of one slot in one network namespace. With ``auto``, the first tool that accepts them is used from then on."""

    def __init__(self, engine: EngineName, slot: int, netns: str | None = None) -> None:
        self._tools: list[_Nft | _IPTables] = [] if engine == "iptables" else [_Nft(slot, netns)]
        self._tools += [] if engine == "nft" else [_IPTables(slot, tool) for tool in variants(4, netns)]
        self._services: frozenset[RawEndpoint] = frozenset()
        self._stand_ins: frozenset[RawEndpoint] = frozenset()
        """After a failure or an outside change, their port -1 makes each IP version that may have rules count as changed."""
        self._is_certain = True
        self._has_worked = False
        self.fallback = ""
        """What to say if iptables was chosen because an installed nft fails."""
        self._lock = threading.Lock()

    @property
    def tool(self) -> str:
        return self._tools[0].name

    def set_to(self, services: frozenset[RawEndpoint]) -> None:
        """Report the failing connections of exactly these services. Without any, the rules are removed.

        Raises:
            HostSetupError: No tool accepts the rules.
        """
        with self._lock:
            self._write(services)

    def _write(self, services: frozenset[RawEndpoint]) -> None:
        if self._is_certain and services == self._services:
            return
        before = self._services if self._is_certain else self._stand_ins
        by_family = {address_family(address): (address, -1) for address, _ in before | services}
        self._stand_ins = frozenset(by_family.values())
        self._is_certain, self._services = False, services
        reasons = []
        for tool in self._tools:
            try:
                tool.write(services, before)
            except HostSetupError as error:
                reasons.append(error.reason)
            else:
                if tool is not self._tools[0] and isinstance(self._tools[0], _Nft) and find("nft") is not None:
                    self.fallback = f"iptables is used, because {reasons[0]}"
                self._tools, self._is_certain = [tool], True
                self._has_worked = True
                return
        needed = (
            dict.fromkeys(name for name in tool.modules if not Path("/sys/module", name).exists()) for tool in self._tools
        )
        lines = dict.fromkeys(f"modprobe -a {' '.join(names)}" for names in needed if names)
        raise HostSetupError(STEP, "; ".join(reasons), "; or ".join(lines))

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
    what = f"failing connections can get a second chance, through {trial.tool}"
    if trial.fallback:
        return Finding(identity, Severity.INFO, f"{what}; {trial.fallback}", _WHY)
    return Finding(identity, Severity.OK, what, _WHY)


def remove_abandoned(netns: str | None) -> None:
    """Remove the rules of the slots that no process has. The next listener would get their reports beside its own."""
    with ExitStack() as held:
        free = []
        for slot in SLOTS:
            with suppress(HostSetupError):  # it is taken
                held.enter_context(closing(Listener(netns, [slot])))
                free.append(slot)
        remove_leftovers(netns, free)


def remove_leftovers(netns: str | None = None, slots: Collection[int] = SLOTS) -> bool:
    """Remove the rules that killed processes have left, which have no effect; return whether there were any."""
    nft = Nft(netns)
    tables = nft.run("list", "tables").output.splitlines()
    text = "".join(rules.nft_remove(slot) for slot in slots if f"table inet {rules.nft_table(slot)}" in tables)
    removed = bool(text) and not nft.attempt(text)
    for tool in (*variants(4, netns), *variants(6, netns)):
        with suppress(HostSetupError):  # a tool that does not work has left nothing
            saved = tool.read()
            text = "".join(rules.iptables_remove(slot, saved) for slot in slots)
            tool.write(text)
            removed |= bool(text)
    return removed
