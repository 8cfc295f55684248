"""Keeps ``minuteman vips apply`` away from what belongs to the host or to another program.

1. Whoever starts a service writes its labels and tags. Without ``--scope``, they get no address that the host has outside our
   device, and none at which another program has a service.
2. A service is ours if :mod:`pyminuteman.host.applied` has it. One that is older than that record may be ours too, since a
   container loses the record. :meth:`Ownership._is_inherited` decides that.
3. IPVS's timeout for idle connections is raised as by the host's set-up, which needs to know the same.
"""

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Final

from pyminuteman.cli.application import Application
from pyminuteman.cli.terminal import err
from pyminuteman.cli.vips.sources import everywhere_up
from pyminuteman.host.applied import AppliedServices
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.files import make_state_directory
from pyminuteman.host.filter.firewall import IPTablesEngine, NftEngine, engines_with_rules
from pyminuteman.host.filter.sets import Port
from pyminuteman.host.filter.step import USUAL_VIPS
from pyminuteman.host.idle_timeout import IdleTimeoutStep
from pyminuteman.host.interfaces.links import Announce, Links
from pyminuteman.host.journal import Journal
from pyminuteman.host.options import DEVICE
from pyminuteman.ipvs import Destination, Scope, Service, ServiceKey, Snapshot
from pyminuteman.ipvs.port_groups import is_twin
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIPKey, VIPName
from pyminuteman.vips.policy import GUARDED_PORTS, Networks, forbidden_kind
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.desired import DesiredTable

STATE_DIRECTORY: Final = Path("/var/lib/minuteman")
"""Where ``minuteman doctor`` keeps its journal by default."""
_USUAL_VIPS: Final = Networks(str(USUAL_VIPS))
_TO_ALLOW: Final = "To allow that, define the VIP in a file, or give a --scope that has its address and those of all other VIPs"


class _Surroundings:
    """What a namespace has at one moment. Each part is read when it is first needed, which may raise HostSetupError."""

    def __init__(self, links: Links, netns: str | None, table: Snapshot) -> None:
        self.table = table
        self._links, self._netns = links, netns
        self._device = links.get(DEVICE)
        self.services_at: dict[str, list[ServiceKey]] = {}
        for service in table:
            self.services_at.setdefault(service.key.address, []).append(service.key)

    @cached_property
    def on_device(self) -> frozenset[str]:
        if self._device is None:
            return frozenset()
        return self._links.addresses(Announce.ADDRESS, self._device) | self._links.addresses(Announce.ROUTE, self._device)

    @cached_property
    def of_daemon(self) -> frozenset[Port]:
        """Only a daemon lists services in the packet filter."""
        ports: frozenset[Port] = frozenset()
        for name in engines_with_rules(self._netns):
            engine = NftEngine(self._netns) if name == "nft" else IPTablesEngine(self._netns)
            listed = engine.left()
            ports |= listed.ports | listed.shared
        return ports

    @cached_property
    def _elsewhere(self) -> frozenset[str]:
        return self._links.elsewhere(self._device)

    def why_taken(self, address: str) -> str:
        """Why an address is the host's own business; empty if it is not."""
        if address in self._elsewhere:
            return "an address of this host"
        if address in self.on_device:
            return ""
        if kind := forbidden_kind(address):
            return f"a reserved address ({kind})"
        if self._links.is_local_elsewhere(address, self._device):
            return "an address of this host"
        return ""


class Ownership:
    """The services of one command in one namespace. Calls block, and must not overlap."""

    def __init__(
        self, application: Application, scope: Scope | None, own_addresses: Iterable[str], *, dry_run: bool = False
    ) -> None:
        self._application, self._netns, self._scope, self._is_dry = application, application.netns, scope, dry_run
        self._desired = DesiredTable(own_addresses=own_addresses)
        """Tells which services a VIP would get, also if it has only a name."""
        self._older: frozenset[ServiceKey] = frozenset()
        self._granted: set[ServiceKey] = set()
        """The services that this run has last allowed to labels and tags."""
        self._has_looked = False
        self._is_first_run = False
        self._told: set[str] = set()
        self._is_timeout_settled = False
        self.has_refused = False
        """Whether the last :meth:`allowed` has left something out."""

    @cached_property
    def _record(self) -> AppliedServices:
        return AppliedServices(self._netns)

    def allowed(self, of_operators: Sequence[Claim], of_tags: Sequence[Claim]) -> list[Claim]:
        """The claims that may be applied. Each refusal is printed once.

        Raises:
            IPVSError: The table cannot be read.
            HostSetupError: The host's addresses cannot be read.
        """
        refused: dict[VIPKey, str] = {}
        if self._scope is None and of_tags:
            with self._application.backend() as backend:
                table = backend.read()
            with Links(self._netns) as links:
                refused = self._refusals(of_operators, of_tags, _Surroundings(links, self._netns, table))
        lines = [
            f"{claim.source}: left out: {claim.vip.key}: a label or tag cannot claim {refused[claim.vip.key]}. {_TO_ALLOW}"
            for claim in of_tags
            if claim.vip.key in refused
        ]
        self.has_refused = bool(lines)
        if self._has_looked and self._record.problem:
            lines.append(f"warning: {self._record.problem}, so the next run may take our services for another program's")
        err([line for line in lines if line not in self._told])
        self._told = set(lines)
        return [*of_operators, *(claim for claim in of_tags if claim.vip.key not in refused)]

    def _refusals(self, of_operators: Sequence[Claim], of_tags: Sequence[Claim], host: _Surroundings) -> dict[VIPKey, str]:
        present = frozenset(service.key for service in host.table)
        self._look_back(present)
        recorded = self._record.read()
        ours = set(recorded & present)
        refused: dict[VIPKey, str] = {}
        while True:  # a name that is refused may leave its address to another name
            tagged = [claim for claim in of_tags if claim.vip.key not in refused]
            self._desired.replace([*of_operators, *tagged])
            resolutions = self._desired.refresh(everywhere_up).resolutions
            wanted = {claim.vip.key: resolutions[claim.vip.key] for claim in tagged}
            ours.update(key for resolution in wanted.values() for key in self._inherited(resolution, ours, host))
            ours.update(service.key for claim in of_operators for service, _ in resolutions[claim.vip.key].services)
            reasons = {vip: reason for vip, resolution in wanted.items() if (reason := self._why_not(resolution, ours, host))}
            if not reasons:
                break
            refused |= reasons
        self._is_first_run = False
        self._granted = keys = {service.key for resolution in wanted.values() for service, _ in resolution.services}
        if not self._is_dry:  # before they are created, so that a crash leaves none that looks like another program's
            self._record.add(keys - recorded)
            self._record.strike(recorded - present - keys)
        return refused

    def _look_back(self, present: frozenset[ServiceKey]) -> None:
        """Find out which services are older than the record, and begin it if there is none."""
        stored = None if self._has_looked else self._record.older()
        if not self._has_looked:
            self._is_first_run = stored is None
            self._older = present - self._record.read() if stored is None else stored
            self._has_looked = True
        is_outdated = self._is_first_run or not self._older <= present
        self._older &= present
        if is_outdated and not self._is_dry:
            self._record.note_older(self._older)

    def _inherited(self, resolution: Resolution, ours: Collection[ServiceKey], host: _Surroundings) -> list[ServiceKey]:
        unknown = [(service, rows) for service, rows in resolution.services if service.key not in ours]
        return [service.key for service, rows in unknown if self._is_inherited(resolution.vip.key, service, rows, host)]

    def _is_inherited(self, vip: VIPKey, service: Service, rows: Sequence[Destination], host: _Surroundings) -> bool:
        """Whether an earlier run seems to have written the kernel's service, although the record does not say so."""
        key = service.key
        if key not in self._older:
            return False
        found, found_rows = host.table.service(key), host.table.destinations(key)
        if found is None or found.scheduler != service.scheduler:
            return False
        if rows and {row.forward for row in found_rows} - {row.forward for row in rows}:
            return False
        if Port.of(key) in host.of_daemon:
            return False
        if isinstance(vip.host, VIPName) or self._is_meant_for_vips(key.address, host):
            return True
        # Later, a tag could copy another program's service in order to change it in the next run.
        return self._is_first_run and {row.key for row in found_rows} == {row.key for row in rows}

    @staticmethod
    def _is_meant_for_vips(address: str, host: _Surroundings) -> bool:
        return address in host.on_device or address in _USUAL_VIPS

    def _why_not(self, resolution: Resolution, ours: Collection[ServiceKey], host: _Surroundings) -> str:
        for service, _ in resolution.services:
            key = service.key
            is_served = key in self._granted and key in ours
            if is_served and key.port not in GUARDED_PORTS:  # its address may have come to this host since, as at a failover
                continue
            if reason := host.why_taken(key.address):
                return reason
            if key in ours:
                continue
            for other in host.services_at.get(key.address, ()):
                if other in ours:
                    continue
                # A service at port 0 gets what no other port takes (ip_vs_service_find in ip_vs_ctl.c).
                overlaps = other.protocol is key.protocol and (other.port == key.port or 0 in {other.port, key.port})
                if overlaps or not self._is_meant_for_vips(key.address, host):
                    return f"the address of another program's service ({other})"
        return ""

    def note(self, written: Iterable[ServiceKey], removed: Iterable[ServiceKey]) -> None:
        """Record what a run has done to the table."""
        self._record.add(written)
        self._record.strike(removed)

    def raise_idle_timeout(self, wanted: Collection[ServiceKey]) -> None:
        """Do that step of the host's set-up, unless it is done. ``wanted`` are the services that this command writes."""
        if self._is_timeout_settled:
            return

        def of_others(present: frozenset[ServiceKey]) -> list[ServiceKey]:
            unknown = present.difference(wanted, self._record.read())
            with Links(self._netns) as links:
                on_device = _Surroundings(links, self._netns, Snapshot()).on_device
            return [
                key for key in unknown if key.address not in on_device and key not in (self._scope or ()) and not is_twin(key)
            ]

        step = IdleTimeoutStep(Journal(), self._netns, of_others)
        is_needed = step.check().fixable
        self._is_timeout_settled = step.is_settled or is_needed
        if not is_needed:
            return
        with suppress(OSError):  # it exists, or the journal says what is wrong
            make_state_directory(STATE_DIRECTORY, 0o700)
        try:
            IdleTimeoutStep(Journal(STATE_DIRECTORY), self._netns).apply()
        except HostSetupError as error:  # the connections matter more than the undo
            step.apply()
            err(f"warning: 'minuteman doctor --undo' will not restore the timeout for idle connections: {error.reason}")
