"""Keeps the rules that ``minuteman doctor --fix`` has left, for a process that does no set-up of its own.

It writes only what it has seen before. Complete rules that differ are taken as meant, by doctor or by a daemon, unless they
lack a group of rules, or exempt an address from masquerading that the process serves: then they come from a saved ruleset.
Only the source addresses of doctor's rules follow the routes, and their marks the IPVS table. A daemon looks after its own.
"""

import threading
from collections.abc import Iterable
from dataclasses import astuple, replace
from pathlib import Path

from pyminuteman.host.filter.firewall import Engine, IPTablesEngine, NftEngine, engines_with_rules
from pyminuteman.host.filter.marks import marked_of, without_marks
from pyminuteman.host.filter.sets import NOTHING, Listed, Parts
from pyminuteman.host.filter.source_rules import SourceRules
from pyminuteman.host.filter.step import FirewallStep, read_table
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.ipvs.port_groups import groups_in


class FoundRules:
    """The rules of one namespace. ``state_directory`` has doctor's journal, which tells ``--undo`` from a flush."""

    def __init__(self, netns: str | None, state_directory: Path) -> None:
        self._netns, self._directory = netns, state_directory
        # An engine's first use adds test rules. A new one for each look would be a change that causes the next look.
        self._engines: dict[str, Engine] = {"nft": NftEngine(netns), "iptables": IPTablesEngine(netns)}
        self._known: tuple[Engine, Parts, Listed] | None = None
        self._was_journalled = False
        self._sources = SourceRules(netns)
        self._lock = threading.Lock()

    def source_rules(self) -> SourceRules:
        return self._sources

    def write_sources(self) -> None:
        """Bring doctor's rules in line with :meth:`source_rules`. Blocks."""
        with self._lock:
            if self._known is not None and self.masqueraded():
                self._sources.write(self._known[0])

    def masqueraded(self) -> Listed:
        """The sets of doctor's rules, if those masquerade."""
        if (known := self._known) is None:
            return NOTHING
        _, parts, content = known
        return content if parts.masquerade and content.all_but is not None else NOTHING

    def restore(self, served: Iterable[str]) -> bool:
        """Put the rules back if they are damaged; return whether they were. Blocks.

        Raises:
            HostSetupError: The tool refused.
        """
        with self._lock:
            was_damaged = self._restore(served)
        self.write_sources()
        return was_damaged

    def write_marks(self) -> str:
        """Let doctor's rules mark the ports of all twins in the kernel. Call it after :meth:`restore`, and it raises alike.

        Returns:
            The problem of the twins that get no packets; empty if there are none.
        """
        groups = [group for group in groups_in(read_table(self._netns)).values() if group.ranges]
        marked = marked_of(groups)
        with self._lock:
            if self._known is not None and self._known[2].all_but is not None:  # otherwise they are a daemon's
                engine, parts, content = self._known
                if content.marked != marked:
                    engine.install(content := replace(content, marked=marked), parts)
                    self._known = engine, parts, content
            there = frozenset() if self._known is None else self._known[2].marked
        lacking = [group for group in groups if not marked_of([group]) <= there]
        return without_marks(lacking, "more_ports needs the rules of 'minuteman doctor --fix'") if lacking else ""

    def _restore(self, served: Iterable[str]) -> bool:
        is_journalled = FirewallStep.name in Journal(self._directory, looking=True).steps(namespace_id(self._netns))
        if self._was_journalled and not is_journalled:
            self._known = None
        self._was_journalled = is_journalled
        if self._known is not None and (found := self._known[0].found()) is not None:
            return self._compare(*self._known, found, frozenset(served))
        for engine in map(self._engines.__getitem__, engines_with_rules(self._netns)):  # doctor may have changed the tool
            if (found := engine.found()) is not None:
                self._known = engine, *found
                return False
        if self._known is not None:
            engine, parts, content = self._known
            engine.install(content, parts)
        return self._known is not None

    def _compare(
        self, engine: Engine, parts: Parts, content: Listed, found: tuple[Parts, Listed], served: frozenset[str]
    ) -> bool:
        wanted_parts, wanted = found
        if wanted.all_but is not None and content.all_but is not None:  # otherwise they are a daemon's, which keeps them
            wanted_parts = Parts(*map(max, astuple(parts), astuple(wanted_parts), strict=False))
            wanted = replace(wanted, all_but=wanted.all_but - (served - content.all_but))
        elif content.all_but is not None and not wanted_parts.masquerade:
            wanted_parts, wanted = parts, content
        self._known = engine, wanted_parts, wanted
        if is_damaged := (wanted_parts, wanted) != found:
            engine.install(wanted, wanted_parts)
        return is_damaged
