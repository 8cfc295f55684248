"""Checks kernel support for VIPs by using each feature, which also loads its module without modprobe.

``/proc/modules`` would not do: it omits built-in modules.
"""

import contextlib
from collections.abc import Sequence
from typing import Final

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.ipvs import (
    IPVSError,
    IPVSTable,
    IPVSUnavailableError,
    KernelError,
    NoSuchScheduler,
    NotPermitted,
    Scope,
    Service,
)
from pyminuteman.ipvs.schedulers import substitute_advice

_WHY: Final = "IPVS does the load balancing: no VIP works without it"
_WHY_SCHEDULER: Final = "a VIP whose scheduler the kernel does not have is not created"
_PROBE: Final = ("192.0.2.255", 1)
"""TEST-NET-1 (RFC 5737), so never a real VIP. The probe service is short-lived and has no destinations."""


class IPVSStep:
    """The set-up step for IPVS itself: querying it makes a kernel after Linux 5.15 load the module."""

    name = "ipvs"

    def __init__(self, netns: str | None = None) -> None:
        self._netns = netns

    def check(self) -> Finding:
        try:
            with IPVSTable(scope=Scope.services(()), netns=self._netns) as table:
                table.timeouts()
        except IPVSUnavailableError as error:
            fix = "modprobe ip_vs, and for every boot: echo ip_vs >> /etc/modules-load.d/90-minuteman.conf"
            return Finding("kernel.ipvs", Severity.ERROR, str(error), _WHY, fix)
        except NotPermitted as error:
            return Finding(
                "kernel.ipvs", Severity.ERROR, f"the kernel's IPVS may not be used: {error}", _WHY, "run with CAP_NET_ADMIN"
            )
        except IPVSError as error:
            return Finding("kernel.ipvs", Severity.ERROR, f"the kernel's IPVS cannot be used: {error}", _WHY)
        return Finding("kernel.ipvs", Severity.OK, "the kernel has IPVS, and this process may use it", _WHY)

    def apply(self) -> None:
        finding = self.check()
        if not finding.ok:
            raise HostSetupError(self.name, finding.what, finding.fix)

    def undo(self) -> bool:
        return False


def check_schedulers(names: Sequence[str], netns: str | None = None) -> list[Finding]:
    """Check that the kernel has these schedulers: each is tried with a service that is removed at once."""
    findings = []
    for name in names:
        identity = f"kernel.scheduler.{name}"
        try:
            service = Service.tcp(*_PROBE, scheduler=name)
            with IPVSTable(scope=Scope.services([service.key]), netns=netns) as table:
                if service.key.packed in table.snapshot().entries:  # in use after all
                    findings.append(
                        Finding(identity, Severity.INFO, f"{name} was not tried: {service.key} is there", _WHY_SCHEDULER)
                    )
                    continue
                try:
                    table.converge({service: []})
                finally:
                    with contextlib.suppress(IPVSError):
                        table.converge({})
        except NoSuchScheduler as error:
            findings.append(_missing(identity, name, str(error)))
        except IPVSError as error:
            failures = getattr(getattr(error, "report", None), "failed", ())
            if any(isinstance(failure, NoSuchScheduler) for failure in failures):
                findings.append(_missing(identity, name, f"the kernel has no scheduler {name}"))
            elif isinstance(error, KernelError | IPVSUnavailableError) or failures:
                findings.append(Finding(identity, Severity.INFO, f"{name} could not be tried: {error}", _WHY_SCHEDULER))
            else:
                findings.append(Finding(identity, Severity.ERROR, str(error), _WHY_SCHEDULER))
        else:
            findings.append(Finding(identity, Severity.OK, f"the kernel has the scheduler {name}", _WHY_SCHEDULER))
    return findings


def _missing(identity: str, name: str, what: str) -> Finding:
    fix = f"modprobe ip_vs_{name}, and for every boot: echo ip_vs_{name} >> /etc/modules-load.d/90-minuteman.conf"
    return Finding(identity, Severity.ERROR, what, _WHY_SCHEDULER, fix + substitute_advice(name))
