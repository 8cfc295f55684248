"""Applies packet filter rules for VIPs in one network namespace, by nftables (``nft_table``) or iptables (``iptables_rules``)."""

from __future__ import annotations

import json
import os
import re
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import reduce
from itertools import product
from operator import or_
from pathlib import Path
from typing import Any, Final, Literal, Protocol, TypeVar

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter import clamp, iptables_rules, nft_table
from pyminuteman.host.filter.sets import NOTHING, Listed, Parts, family_of
from pyminuteman.host.filter.sets import EngineName as EngineName
from pyminuteman.host.tools import Answer, find, run

STEP: Final = "firewall"
VARIANTS: Final = ("", "-legacy", "-nft")
_NFT_PLACE: Final = re.compile(r"internal:0:0(?:-0:)?|/proc/self/fd/0:[-0-9:]+")
_XTABLES_LOCK: Final = "/run/xtables.lock"
_ALL_PARTS: Final = tuple(filter(None, (Parts(*choice) for choice in product((True, False), repeat=4))))

T = TypeVar("T")


class Engine(Protocol):
    """A packet filter tool. Any method may raise HostSetupError; each table is changed atomically."""

    name: str
    place: str
    """The location of its rules, for messages."""

    def probe(self, parts: Parts) -> str:
        """Add and remove test rules; return the error, or "" if that works."""
        ...

    def install(self, content: Listed, parts: Parts) -> None:
        """Replace all our rules."""
        ...

    def update(self, more: Listed, less: Listed, parts: Parts) -> None:
        """Add and remove set elements."""
        ...

    def read(self, parts: Parts) -> Listed | None:
        """The sets' contents; None if our rules are incomplete or altered."""
        ...

    def found(self) -> tuple[Parts, Listed] | None:
        """The groups of rules that are there, and the sets' contents; None if there are none, or they are altered."""
        ...

    def stored(self, content: Listed, parts: Parts) -> Listed:
        """What :meth:`read` returns after ``content`` was installed: a tool stores only what its rules need."""
        ...

    def clamp_problem(self, *, again: bool = False) -> str:
        """Why the MSS is not clamped although the other rules work, or "". With ``again`` that is tried anew."""
        ...

    def left(self) -> Listed:
        """The sets' contents, even if the rules are incomplete."""
        ...

    def remove(self) -> bool:
        """Remove our rules; return whether there were any."""
        ...


class NftEngine:
    """The table ``inet minuteman``, through ``nft``."""

    name = "nft"
    place = "the table inet minuteman"

    def __init__(self, netns: str | None = None) -> None:
        self._netns = netns

    def probe(self, parts: Parts) -> str:
        if find("nft") is None:
            return "there is no nft on this machine (apt-get install nftables)"
        return self._submit(nft_table.probe(parts))

    def install(self, content: Listed, parts: Parts) -> None:
        self._apply(nft_table.install(content, parts))

    def update(self, more: Listed, less: Listed, parts: Parts) -> None:  # noqa: ARG002 - the sets are there whatever the parts
        if commands := nft_table.update(more, less):
            self._apply(commands)

    def read(self, parts: Parts) -> Listed | None:
        return self._list_table(lambda listing: nft_table.listed(listing) if nft_table.is_whole(listing, parts) else None)

    def found(self) -> tuple[Parts, Listed] | None:
        return self._list_table(
            lambda listing: next(
                ((parts, nft_table.listed(listing)) for parts in _ALL_PARTS if nft_table.is_whole(listing, parts)), None
            )
        )

    def stored(self, content: Listed, parts: Parts) -> Listed:  # noqa: ARG002 - the sets are there whatever the parts
        return replace(content, marks=frozenset())

    def clamp_problem(self, *, again: bool = False) -> str:  # noqa: ARG002 - its expressions are part of nf_tables itself
        return ""

    def left(self) -> Listed:
        return self._list_table(nft_table.listed) or NOTHING

    def remove(self) -> bool:
        listing = run(["nft", "list", "table", nft_table.FAMILY, nft_table.TABLE], netns=self._netns)
        if not listing.ok:
            return False
        self._apply(nft_table.remove())
        return True

    def _list_table(self, parse: Callable[[Mapping[str, Any]], T | None]) -> T | None:
        answer = run(["nft", "-j", "-n", "list", "table", nft_table.FAMILY, nft_table.TABLE], netns=self._netns)
        if not answer.ok:
            if "No such file" in answer.error:
                return None
            raise _failed("nft cannot list our table", answer.error)
        try:
            return parse(json.loads(answer.output))
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise HostSetupError(STEP, f"nft's listing of our table is invalid: {error}") from error

    def _apply(self, commands: list[nft_table.Command]) -> None:
        if error := self._submit(commands):
            raise _failed("nft refused our rules", error)

    def _submit(self, commands: list[nft_table.Command]) -> str:
        return run_nft(json.dumps({"nftables": commands}), self._netns, "-j")


class IPTablesEngine:
    """Chains ``MINUTEMAN-*``, through iptables-restore: for IPv4, and for IPv6 where that works too."""

    name = "iptables"
    place = "chains called MINUTEMAN-*"

    def __init__(self, netns: str | None = None) -> None:
        self._netns = netns
        self._variant: str | None = None
        self._versions: tuple[int, ...] = ()
        self._clamp_errors: dict[int, str] = {}
        """By IP version, once it has been tried; empty where the clamp works."""

    def probe(self, parts: Parts) -> str:
        if self._variant is not None:
            return ""
        reasons = []
        for variant in VARIANTS:
            reason = self._try(variant, 4, parts)
            if not reason:
                self._variant = variant
                self._versions = (4,) if self._try(variant, 6, parts) else (4, 6)
                return ""
            reasons.append(f"iptables{variant}: {reason}")
        return "; ".join(reasons)

    def install(self, content: Listed, parts: Parts) -> None:
        self._check_versions(content, parts)
        for version in self._versions:
            saved = self._saved(version, parts)
            self._restore(version, iptables_rules.install(version, content, parts, saved))
            if self._clamps(version, parts):
                self._restore(version, clamp.install(version, content, saved))

    def update(self, more: Listed, less: Listed, parts: Parts) -> None:
        self._check_versions(more, parts)
        for version in self._versions:
            self._restore(version, iptables_rules.update(version, more, less, parts))
            if self._clamps(version, parts):
                self._restore(version, clamp.update(version, more, less))

    def read(self, parts: Parts) -> Listed | None:
        self._require(parts)
        return self._parse({version: self._saved(version, parts) for version in self._versions}, parts)

    def found(self) -> tuple[Parts, Listed] | None:
        self._require(Parts(masquerade=False))
        saved = {version: self._saved(version, Parts(clamp=True)) for version in self._versions}
        readings = ((parts, self._parse(saved, parts)) for parts in _ALL_PARTS if not _is_clamp_only(parts))
        return next(((parts, content) for parts, content in readings if content is not None), None)

    def _parse(self, by_version: Mapping[int, iptables_rules.SavedRules], parts: Parts) -> Listed | None:
        current: list[Listed] = []
        for version, saved in by_version.items():
            content = Listed(clamp.addresses(saved)) if _is_clamp_only(parts) else iptables_rules.listed(saved)
            if content.all_but is not None and parts.clamp:  # the catch-all may be the only other rule
                content = replace(content, addresses=content.addresses | clamp.addresses(saved))
            if not iptables_rules.is_whole(version, saved, parts):
                return None
            if self._clamps(version, parts) and not clamp.is_whole(version, saved, content):
                return None
            current.append(content)
        return reduce(or_, current) if len({content.all_but is None for content in current}) == 1 else None

    def stored(self, content: Listed, parts: Parts) -> Listed:
        return content if parts.guard else replace(content, ports=frozenset(), marks=frozenset())

    def clamp_problem(self, *, again: bool = False) -> str:
        if again:
            for version in [version for version, error in self._clamp_errors.items() if error]:
                self._clamp_errors[version] = self._try_texts(self._variant or "", version, clamp.probe())
        errors = [f"IPv{version}: {error}" for version, error in self._clamp_errors.items() if error]
        return f"iptables refuses its rules ({'; '.join(errors)}); modprobe -a {clamp.MODULES}" if errors else ""

    def _clamps(self, version: int, parts: Parts) -> bool:
        if parts.clamp and version not in self._clamp_errors:
            self._clamp_errors[version] = self._try_texts(self._variant or "", version, clamp.probe())
        return parts.clamp and not self._clamp_errors[version]

    def left(self) -> Listed:
        self._require(Parts(masquerade=False))
        return reduce(or_, [iptables_rules.listed(self._saved(version, Parts())) for version in self._versions])

    def remove(self) -> bool:
        self._require(Parts(masquerade=False))
        removed = False
        for version in self._versions:
            saved = self._saved(version, Parts(clamp=True))
            if text := iptables_rules.remove(saved) + clamp.remove(saved):
                self._restore(version, text)
                removed = True
        return removed

    def _require(self, parts: Parts) -> None:
        reason = self.probe(parts)
        if reason:
            raise _failed("iptables does not work here", reason)

    def _check_versions(self, content: Listed, parts: Parts) -> None:
        self._require(parts)
        addresses = content.addresses | {port.address for port in content.shared}
        if 6 not in self._versions and any(family_of(address) == 6 for address in addresses):  # noqa: PLR2004 - IPv6
            raise HostSetupError(
                STEP,
                f"there are IPv6 VIPs, and ip6tables{self._variant} does not work here",
                "load its modules: modprobe -a ip6table_filter ip6table_nat; or install nftables",
            )

    def _try(self, variant: str, version: int, parts: Parts) -> str:
        if not _is_clamp_only(parts):
            return self._try_texts(variant, version, iptables_rules.probe(version, parts))
        if not (error := self._try_texts(variant, version, clamp.probe())):
            self._clamp_errors[version] = ""
        return error

    def _try_texts(self, variant: str, version: int, texts: tuple[str, str]) -> str:
        add, remove = texts
        answer = self._run(variant, version, add)
        self._run(variant, version, remove)
        return "" if answer.ok else answer.error or f"it exited with {answer.code}"

    def _run(self, variant: str, version: int, text: str) -> Answer:
        return run_iptables(variant, version, "restore", self._netns, text)

    def _restore(self, version: int, text: str) -> None:
        if text:
            answer = self._run(self._variant or "", version, text)
            if not answer.ok:
                raise _failed(f"iptables refused our rules (IPv{version})", answer.error)

    def _saved(self, version: int, parts: Parts) -> iptables_rules.SavedRules:
        name = f"ip{'6' if version == 6 else ''}tables{self._variant}-save"  # noqa: PLR2004 - IPv6
        if (answer := run([name], netns=self._netns, extra=_lock())).ok:
            return iptables_rules.parse_saved(answer.output)
        # Only root may list all tables of iptables-legacy. Naming a table creates it.
        tables: dict[str, dict[str, list[str]]] = {}
        names = [] if _is_clamp_only(parts) else ["nat", "filter"]
        for table in names + (["mangle"] if self._clamps(version, parts) else []):
            answer = run([name, "-t", table], netns=self._netns, extra=_lock())
            if not answer.ok:
                raise _failed(f"{name} cannot list the table {table}", answer.error)
            tables |= {name: dict(chains) for name, chains in iptables_rules.parse_saved(answer.output).items()}
        return tables


class VIPFirewall:
    """The VIP rules of one network namespace. Calls block on the tool (see :func:`choose`): use a worker thread."""

    def __init__(self, engine: Engine, parts: Parts) -> None:
        self.engine = engine
        self.parts = parts
        self._lock = threading.Lock()
        self._known: Listed | None = None
        """The kernel's sets, cached between audits; None if unknown."""

    @property
    def listed(self) -> Listed | None:
        """The cached contents of the sets."""
        return self._known

    def audit(self, wanted: Listed | None = None) -> bool:
        """Read the kernel's rules and repair them to match ``wanted``; by default the cached sets, or what is left of them.

        Returns:
            Whether anything had to be written.

        Raises:
            HostSetupError: The tool refused, or there is none.
        """
        with self._lock:
            before = self._known
            current = self.engine.read(self.parts)
            target = next((content for content in (wanted, before, current) if content is not None), None)
            self._known = current
            return self._converge(self.engine.left() if target is None else target)

    def current(self) -> Listed:
        """The sets' contents, from the cache if it has them. Raises HostSetupError if the tool refused."""
        with self._lock:
            self._fill_cache()
            return self.engine.left() if self._known is None else self._known

    def set_to(self, wanted: Listed) -> bool:
        """Replace the sets' contents; return whether anything was written. The first call reads the kernel's rules.

        Raises:
            HostSetupError: The tool refused, or there is none.
        """
        with self._lock:
            self._fill_cache()
            return self._converge(wanted)

    def admit(self, more: Listed) -> bool:
        """Add to the sets. Call it before IPVS and the addresses are updated."""
        with self._lock:
            self._fill_cache()
            return self._converge((self._known or NOTHING) | more)

    def remove(self) -> bool:
        with self._lock:
            self._known = None
            return self.engine.remove()

    def _fill_cache(self) -> None:
        if self._known is None:
            self._known = self.engine.read(self.parts)

    def _converge(self, wanted: Listed) -> bool:
        known, wanted = self._known, self.engine.stored(wanted, self.parts)
        if known == wanted:
            return False
        if known is not None and known.all_but is None and wanted.all_but is None:
            self._known = None  # until it is known again
            try:
                self.engine.update(wanted - known, known - wanted, self.parts)
            except HostSetupError:
                pass  # the cache may be stale (nft flush ruleset, a restart of nftables.service): reinstall everything
            else:
                self._known = wanted
                return True
        self._known = None
        self.engine.install(wanted, self.parts)
        self._known = wanted
        return True


def engines_with_rules(netns: str | None) -> Iterator[EngineName]:
    """The tools that have some of set-up's rules. Looking for them changes nothing."""
    if run(["nft", "list", "table", nft_table.FAMILY, nft_table.TABLE], netns=netns).ok:
        yield "nft"
    listings = (iptables_rules.parse_saved(run_iptables(variant, 4, "save", netns).output) for variant in VARIANTS)
    if any(map(iptables_rules.remove, listings)):
        yield "iptables"


def _is_clamp_only(parts: Parts) -> bool:
    return not replace(parts, clamp=False)


def run_nft(text: str, netns: str | None, *options: str) -> str:
    """Give input to ``nft``; return its error, or "" if it was accepted."""
    # nft opens /dev/stdin for "-", which is missing in some containers.
    answer = run(["nft", *options, "-f", "/proc/self/fd/0"], stdin=text, netns=netns)
    if answer.ok:
        return ""
    # nft prints one error per command, with a position that is useless to the user.
    messages = [part.strip() for part in _NFT_PLACE.split(answer.error.replace("Error: ", ""))]
    return "; ".join(dict.fromkeys(filter(None, messages))) or f"it exited with {answer.code}"


def run_iptables(
    variant: str, version: int, verb: Literal["save", "restore"], netns: str | None, text: str = "", *, table: str = ""
) -> Answer:
    """Run one of :data:`VARIANTS` of iptables-save, or of iptables-restore with input that changes only what it names."""
    name = f"ip{'6' if version == 6 else ''}tables{variant}-{verb}"  # noqa: PLR2004 - IPv6
    options = ("--noflush", "-w", "5") if verb == "restore" else ("-t", table) if table else ()
    return run([name, *options], stdin=text, netns=netns, extra=_lock())


def takes_raw_sockets(name: EngineName) -> bool:
    """Whether the engine is ``iptables-legacy``, which needs CAP_NET_RAW. Assumes that ``auto`` picks an installed ``nft``."""
    if name == "nft" or (name == "auto" and find("nft") is not None):
        return False
    paths = (find(f"iptables{variant}-restore") for variant in VARIANTS)
    first = next((path for path in paths if path is not None), None)
    return first is not None and "nft" not in Path(first).resolve().name  # xtables-nft-multi; before 1.8 there was only legacy


def choose(name: EngineName, netns: str | None = None, parts: Parts | None = None) -> Engine:
    """The engine of this name; for ``auto`` the first that works, nftables before iptables.

    ``parts`` are the rules it must support; all by default.

    Raises:
        HostSetupError: No engine works; the message has the reason for each.
    """
    engines: list[Engine] = []
    if name in {"auto", "nft"}:
        engines.append(NftEngine(netns))
    if name in {"auto", "iptables"}:
        engines.append(IPTablesEngine(netns))
    reasons = []
    for engine in engines:
        reason = engine.probe(parts or Parts())
        if not reason:
            return engine
        reasons.append(f"{engine.name}: {reason}")
    raise _failed("rules cannot be added here", "; ".join(reasons))


def _failed(what: str, error: str) -> HostSetupError:
    hints = {
        "Permission denied": "it needs CAP_NET_ADMIN, and iptables-legacy CAP_NET_RAW as well",
        "Operation not permitted": "it needs CAP_NET_ADMIN, and iptables-legacy CAP_NET_RAW as well",
        "must be root": "it needs CAP_NET_ADMIN, and iptables-legacy CAP_NET_RAW as well",
        "there is no": "apt-get install nftables",
    }
    return HostSetupError(STEP, f"{what}: {error}", next((hint for sign, hint in hints.items() if sign in error), ""))


def _lock() -> dict[str, str]:
    """Environment variables that give iptables-legacy a private lock file if the shared one cannot be opened."""
    try:
        # Read-only, as iptables opens it (xtables_lock in iptables/xshared.c): often nothing more is allowed.
        os.close(os.open(_XTABLES_LOCK, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
    except OSError:
        return {"XTABLES_LOCKFILE": "/tmp/minuteman-xtables.lock"}  # noqa: S108 - a lock, not data
    return {}
