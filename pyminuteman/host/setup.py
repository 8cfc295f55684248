"""Set-up of the host for one network namespace, as the daemon and ``minuteman doctor`` use it.

The order of a change matters. Old addresses are withdrawn first, so that they never expose the host's own ports. The packet
filter then admits new services, and IPVS is updated. New addresses are announced only once IPVS serves them. Finally the packet
filter drops old services, and names are published.

    setup = HostSetup(HostSettings(), netns=None, journal=Journal("/var/lib/minuteman"))
    setup.set_up()                                  # once, in a worker thread
    setup.before_ipvs(addresses, services)          # with each change
    table.converge(...)
    setup.after_ipvs(addresses, services)
    setup.audit(addresses, services)                # now and then
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from types import TracebackType
from typing import Self

from pyminuteman.addresses import Address
from pyminuteman.arguments import check_list
from pyminuteman.host.announcements import VIPAddresses
from pyminuteman.host.device import AnnouncementStep, DummyDevice
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filtering import Listed
from pyminuteman.host.findings import Finding
from pyminuteman.host.findings import StepStatus as StepStatus  # its old place
from pyminuteman.host.firewall import EngineName
from pyminuteman.host.firewall_step import FirewallStep, masquerade_finding
from pyminuteman.host.journal import Journal
from pyminuteman.host.kernel_modules import IPVSStep
from pyminuteman.host.links import Announce
from pyminuteman.host.options import HostSettings as HostSettings
from pyminuteman.host.steps import HostStep, run_steps, undo_steps
from pyminuteman.host.sysctls import SysctlStep, settings, step_of
from pyminuteman.ipvs import ServiceKey


@dataclass
class _Cache:
    """Cached host state, to avoid repeating changes."""

    addresses: frozenset[str] | None = None
    problems: dict[str, str] = field(default_factory=dict)


class HostSetup:
    """Host set-up of one network namespace. Calls block and run one at a time: use a worker thread.

    Args:
        settings: The desired set-up.
        netns: Path of the namespace; None for ours.
        journal: The undo journal, shared by the whole host.
    """

    def __init__(
        self, settings: HostSettings, *, netns: str | os.PathLike[str] | None = None, journal: Journal | None = None
    ) -> None:
        self.settings = settings
        self.netns = netns = None if netns is None else os.fspath(netns)
        self._journal = Journal() if journal is None else journal
        self._lock = threading.Lock()
        self._cache = _Cache()
        self.addresses: VIPAddresses | None = None
        if settings.announce != "none":
            self.addresses = VIPAddresses(netns, settings.device, Announce.parse(settings.announce))
        self._announcements = None if self.addresses is None else AnnouncementStep(self._journal, self.addresses)
        self._filter: FirewallStep | None = None
        if settings.parts:
            engine: EngineName = "auto" if settings.masquerade == "none" else settings.masquerade
            self._filter = FirewallStep(self._journal, engine, settings.parts, netns)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Close sockets; the host stays as it is."""
        if self.addresses is not None:
            self.addresses.close()

    def steps(self) -> list[HostStep]:
        """The set-up steps, in order."""
        steps: list[HostStep] = [IPVSStep(self.netns)]
        if self.settings.sysctls:
            wanted = settings(
                conntrack=self.settings.parts.masquerade or self.settings.announce == "inside",
                persistent=self.settings.persistent,
                forward=self.settings.forward,
                ipv6=self.settings.ipv6,
            )
            steps += [step_of(self._journal, setting, self.netns) for setting in wanted]
        if self._announcements is not None:
            steps.append(DummyDevice(self._journal, self.netns, self.settings.device))
        if self._filter is not None:
            steps.append(self._filter)
        if self._announcements is not None:
            steps.append(self._announcements)
        return steps

    def check(self) -> list[Finding]:
        """Check each step. Changes nothing, apart from temporary probe rules.

        Raises:
            HostSetupError: The host's state could not be read.
        """
        with self._lock:
            return [step.check() for step in self.steps()]

    def set_up(self) -> list[Finding]:
        """Apply the steps that are needed. Idempotent.

        Returns:
            One finding per step. Any that is not ``ok`` cannot be fixed here: no IPVS, or no working tool.

        Raises:
            HostSetupError: A step failed; what this call had done is undone.
        """
        with self._lock:
            self._cache.problems.clear()
            try:
                findings = run_steps(self.steps())
                if self._announcements is not None:
                    self._announcements.remember()
            except HostSetupError as error:
                self._cache.problems[error.step] = str(error)
                raise
            for step, finding in zip(self.steps(), findings, strict=True):
                if not finding.ok:
                    self._cache.problems[step.name] = finding.what
            return findings

    def masquerade_unlisted(self) -> bool:
        """Masquerade all that IPVS forwards, now or later, on a host without a daemon.

        Existing services whose address is not on our device are foreign and exempt. The daemon's first :meth:`before_ipvs` ends
        this mode.

        Returns:
            Whether anything had to be done.

        Raises:
            HostSetupError: The packet filter refused.
        """
        with self._lock:
            if self._filter is None or not self._filter.parts.masquerade:
                return False
            return self._filter.masquerade_unlisted(self._on_device())

    def check_masquerade(self) -> Finding | None:
        """Check that IPVS NAT services are masqueraded, on a host without a daemon; None if masquerading is off.

        Raises:
            HostSetupError: The host's state could not be read.
        """
        with self._lock:
            if self._filter is None or not self._filter.parts.masquerade:
                return None
            return masquerade_finding(self._filter.unmasqueraded(), self._on_device(), self.settings.device)

    def _on_device(self) -> frozenset[str]:
        return frozenset() if self.addresses is None else self.addresses.present()

    def undo(self) -> list[str]:
        """Undo set-up and all later changes in this namespace; return the names of the undone steps.

        IPVS's table is not host set-up: empty it first.

        Raises:
            HostSetupError: Something could not be undone; the rest is.
        """
        with self._lock:
            self._cache = _Cache()
            undone, failed = undo_steps(self.steps())
            if failed:
                raise HostSetupError("undo", "; ".join(failed))
            return undone

    def before_ipvs(self, addresses: Iterable[Address], services: Iterable[ServiceKey]) -> None:
        """Withdraw old addresses and admit new services to the packet filter. Call it before changing IPVS.

        Args:
            addresses: The desired VIP addresses, including those of services that are still draining.
            services: The desired IPVS services, including draining ones.

        Raises:
            HostSetupError: A change failed; the rest were made. IPVS can still be updated.
        """
        wanted = _texts(addresses)
        content = Listed.of(wanted, services)
        with self._lock:
            self._run_all(
                ("addresses", lambda: self._withdraw(wanted)),
                ("firewall", lambda: self._filter and self._filter.firewall.admit(content)),
            )

    def after_ipvs(self, addresses: Iterable[Address], services: Iterable[ServiceKey]) -> None:
        """Announce new addresses and drop old services from the packet filter. Call it after IPVS, before publishing names.

        Raises:
            HostSetupError: Something was refused; the rest is done.
        """
        wanted = _texts(addresses)
        content = Listed.of(wanted, services)
        with self._lock:
            self._run_all(
                ("addresses", lambda: self._announce(wanted)),
                ("firewall", lambda: self._filter and self._filter.firewall.set_to(content)),
            )

    def audit(self, addresses: Iterable[Address], services: Iterable[ServiceKey]) -> bool:
        """Read the kernel's state and repair outside changes.

        Returns:
            Whether anything had to be done.

        Raises:
            HostSetupError: Something was refused; the rest is done.
        """
        wanted = _texts(addresses)
        content = Listed.of(wanted, services)
        changed: list[bool] = []
        with self._lock:
            self._run_all(
                ("steps", lambda: changed.append(self._repair_steps())),
                ("firewall", lambda: changed.append(self._filter is not None and self._filter.firewall.audit(content))),
                ("addresses", lambda: changed.append(self._reannounce(wanted))),
            )
        return any(changed)

    def status(self) -> tuple[StepStatus, ...]:
        """The last result of each step."""
        problems = dict(self._cache.problems)
        names = list(dict.fromkeys([*(step.name for step in self.steps()), *problems]))
        return tuple(StepStatus(name, name not in problems, problems.get(name, "")) for name in names)

    def _run_all(self, *actions: tuple[str, Callable[[], object]]) -> None:
        """Run every action even if some fail, then raise their errors."""
        errors: list[HostSetupError] = []
        for name, action in actions:
            try:
                action()
                self._cache.problems.pop(name, None)
            except HostSetupError as error:
                errors.append(error)
                self._cache.problems[name] = str(error)
        if len(errors) == 1:
            raise errors[0]
        if errors:
            raise HostSetupError("host", "; ".join(map(str, errors)))

    def _withdraw(self, wanted: frozenset[str]) -> None:
        if self.addresses is None:
            return
        known = self._present()
        if gone := known - wanted:
            self._cache.addresses = None
            self.addresses.withdraw(gone)
            self._cache.addresses = known - gone

    def _announce(self, wanted: frozenset[str]) -> None:
        if self.addresses is None:
            return
        known = self._present()
        if new := wanted - known:
            if self._announcements is not None:
                self._announcements.remember()
            self._cache.addresses = None
            self.addresses.announce(new)
            self._cache.addresses = known | new

    def _reannounce(self, wanted: frozenset[str]) -> bool:
        self._cache.addresses = None
        if self.addresses is None:
            return False
        self.addresses.withdraw_stale()
        before = self._present()
        self._withdraw(wanted)
        self._announce(wanted)
        return self._cache.addresses != before

    def _repair_steps(self) -> bool:
        steps = [step for step in self.steps() if isinstance(step, SysctlStep | DummyDevice)]
        wrong = [step for step in steps if not (finding := step.check()).ok and finding.fixable]
        for step in wrong:
            step.apply()
        return bool(wrong)

    def _present(self) -> frozenset[str]:
        if self._cache.addresses is None:
            assert self.addresses is not None  # the callers have checked
            self._cache.addresses = self.addresses.present()
        return self._cache.addresses


def _texts(addresses: Iterable[Address]) -> frozenset[str]:
    check_list("addresses", addresses, "11.0.0.1")
    return frozenset(map(str, addresses))
