"""Keeps the packet filter's sources (:mod:`pyminuteman.host.filter.sources`) in line with a namespace's routes. Calls block."""

from __future__ import annotations

from typing import Final

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.firewall import VIPFirewall
from pyminuteman.host.filter.sources import SOURCES_MAX, Sources, sources_for
from pyminuteman.host.findings import StepStatus
from pyminuteman.host.interfaces.routing import ROUTES_MAX, Routing, read_routing

STEP: Final = "masquerading"
_EFFECT: Final = "a connection through a VIP may have another source address than a direct one"


class SourceRules:
    """Those of one namespace. A fault here shows in :meth:`status`, and leaves all other rules alone.

    Attributes:
        routing: The last reading.
        wanted: The sources that it needs.
        is_followed: Whether somebody asks for a new reading after each change. Only then do addresses that come and go
            become fixed sources.
    """

    def __init__(self, netns: str | None) -> None:
        self.routing: Routing | None = None
        self.is_followed = False
        self._netns = netns
        self.wanted: Sources = ()
        self._limit = self._error = ""

    def write(self, firewall: VIPFirewall, *, reread: bool) -> None:
        """Bring the rules in line. Without ``reread``, the last reading counts."""
        try:
            if reread or self.routing is None:
                self._take(read_routing(self._netns))
            firewall.set_sources(self.wanted)
        except OSError as error:
            self._error = f"the routes cannot be read ({error.strerror or error})"
        except HostSetupError as error:
            self._error = f"{error.reason}; modprobe -a nft_nat xt_nat"
        else:
            self._error = ""

    def _take(self, routing: Routing) -> None:
        self.routing, self._limit = routing, ""
        self.wanted = sources_for(routing, is_followed=self.is_followed)
        if routing.hops is None:
            self._limit = f"this host has more than {ROUTES_MAX:,} routes"
        if len(self.wanted) > SOURCES_MAX:
            self.wanted, self._limit = (), f"this host's addresses and routes would need more than {SOURCES_MAX:,} rules"

    def status(self) -> list[StepStatus]:
        """Never blocks. A limit is no fault, because masquerading is right for most such hosts."""
        if self._error:
            return [StepStatus(STEP, ok=False, reason=f"{_EFFECT}: {self._error}")]
        return [StepStatus(STEP, ok=True, reason=f"{_EFFECT}, because {self._limit}")] if self._limit else []
