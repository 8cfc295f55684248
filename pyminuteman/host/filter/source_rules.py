"""Keeps the packet filter's sources (:mod:`pyminuteman.host.filter.sources`) in line with a namespace's routes. Calls block."""

import threading
from collections.abc import Iterable
from typing import Final, NamedTuple, Protocol

from pyminuteman._util.strings import abbreviate
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.sources import SOURCES_MAX, Fixing, SourcePlan, Sources
from pyminuteman.host.findings import StepStatus
from pyminuteman.host.interfaces.route_map import ROUTES_MAX, RouteMap

STEP: Final = "masquerading"
_EFFECT: Final = "a connection through a VIP may have another source address than a direct one"


class SourceFilter(Protocol):
    """The part of a packet filter that is used here."""

    def set_sources(self, sources: Sources) -> None:
        """Replace the sources, unless they are equal."""


class Reading(NamedTuple):
    """The routes, and the sources that they need."""

    routes: RouteMap
    plan: SourcePlan


class SourceRules:
    """Those of one namespace. A fault here shows in :meth:`status`, and leaves all other rules alone.

    Attributes:
        wanted: The sources that the last good reading needs.
    """

    def __init__(self, netns: str | None) -> None:
        self.netns = netns
        self.wanted: Sources = ()
        self._lock = threading.Lock()
        self._followed: Reading | None = None
        self._is_followed = self._is_read = False
        self._limit = self._unread = self._unwritten = ""

    def follow(self, datagrams: Iterable[bytes] | None) -> Reading | None:
        """Take the kernel's messages, or None if some were missed. Return None if the routes cannot be read.

        The caller promises a call after each change and after a failure, until :meth:`leave`.
        """
        with self._lock:
            self._is_followed = True
            self._followed = self._read(Fixing.ALL, None if datagrams is None else self._followed, datagrams or ())
            return self._followed

    def leave(self) -> None:
        """Say that nobody follows the routes any more."""
        with self._lock:
            self._is_followed, self._is_read, self._followed = False, False, None

    def _read(self, fixing: Fixing, known: Reading | None = None, datagrams: Iterable[bytes] = ()) -> Reading | None:
        try:
            if known is None or not known.routes.note(datagrams):
                routes = RouteMap(self.netns)
                known = Reading(routes, SourcePlan(routes.devices, routes.addresses, fixing))
            for answer in known.routes.answers():
                known.plan.note(*answer)
            self._take(known)
        except Exception as error:  # noqa: BLE001 - no address, route or device that we have not foreseen may end the process
            self.note_failure(error)
            return None
        self._is_read, self._unread = True, ""
        return known

    def note_failure(self, error: Exception) -> None:
        """Show in the status that the routes cannot be read. Never blocks."""
        reason = error.strerror if isinstance(error, OSError) and error.strerror else f"{type(error).__name__}: {error}"
        self._is_read, self._unread = False, f"the routes cannot be read ({reason})"

    def _take(self, reading: Reading) -> None:
        wanted, limit = reading.plan.sources(), ""
        if odd_names := sorted(reading.plan.odd_names):
            limit = f"a rule cannot name the device {abbreviate(odd_names)}"
        if not reading.routes.has_routes:
            limit = f"this host has more than {ROUTES_MAX:,} routes"
        if len(wanted) > SOURCES_MAX:
            wanted, limit = (), f"this host's addresses and routes would need more than {SOURCES_MAX:,} rules"
        self.wanted, self._limit = wanted, limit

    def write(self, firewall: SourceFilter, *, reread: bool = False) -> None:
        """Bring the rules in line. The last good reading counts, unless ``reread`` is given and nobody follows the routes."""
        if not self._is_followed and (reread or not self._is_read):
            with self._lock:
                if not self._is_followed:
                    self._read(Fixing.LASTING)
        if not self._is_read and not self.wanted:  # the rules of an earlier run are better than none
            return
        try:
            firewall.set_sources(self.wanted)
        except HostSetupError as error:
            self._unwritten = f"{error.reason}; modprobe -a nft_nat xt_nat"
        else:
            self._unwritten = ""

    @property
    def problem(self) -> str:
        """What has failed, or "". Never blocks."""
        error = self._unread or self._unwritten
        return error and f"{_EFFECT}: {error}"

    def status(self) -> list[StepStatus]:
        """Never blocks. A limit is no fault, because masquerading is right for most such hosts."""
        if problem := self.problem:
            return [StepStatus(STEP, ok=False, reason=problem)]
        return [StepStatus(STEP, ok=True, reason=f"{_EFFECT}, because {self._limit}")] if self._limit else []
