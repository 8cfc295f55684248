"""Errors of IPVS. Each says what went wrong, whether the table changed, and what to do. Pure."""

from __future__ import annotations

import os
from collections.abc import Sequence
from errno import EACCES, ECANCELED, EEXIST, EINVAL, ENODATA, ENOENT, EPERM, ESRCH
from typing import TYPE_CHECKING

from pyminuteman.errors import MinutemanError
from pyminuteman.ipvs.schedulers import scheduler_meant, substitute_advice

if TYPE_CHECKING:
    from pyminuteman.ipvs.plan import ApplyReport, Plan


class IPVSError(MinutemanError):
    """Base class of IPVS errors."""


class InvalidServiceError(IPVSError, ValueError):
    """You described a service that the kernel would refuse, or described one twice. Nothing was sent."""


class InvalidDestinationError(IPVSError, ValueError):
    """You described a destination that the kernel would refuse, or described one twice. Nothing was sent."""


class OutsideScope(InvalidServiceError):
    """You asked for a service that the table's scope does not cover. Nothing was sent; widen the scope, or leave it out.

    It would be added once and never managed again.
    """


class IPVSUnavailableError(IPVSError):
    """IPVS is missing or inaccessible. Nothing was changed; the message names the module and the fix."""


class TableBusy(IPVSError):
    """A call came from inside another, such as a callback's, or waited a minute for its turn. It did nothing."""


class SnapshotUnstable(IPVSError):
    """Another program changed the table during every one of our reads. We changed nothing; try again when it is quieter."""

    @classmethod
    def during(cls, operation: str) -> SnapshotUnstable:
        return cls(f"{operation}: another program changed the table during every one of our reads: try again")


class Unsupported(IPVSError):
    """The plan needs a feature that this kernel lacks. Nothing was changed; the message names it."""


class KernelError(IPVSError, OSError):
    """The kernel refused one operation; that operation changed nothing.

    Attributes:
        errno: The kernel's error number, positive, as in :mod:`errno`.
        operation: What was asked, as an ``ipvsadm`` line or a sentence.
        text: The kernel's message (extended acknowledgement), empty when it gave none. IPVS itself gives none.
        hint: What it means and what to do, if known.
    """

    def __init__(self, errno: int, operation: str, text: str = "", hint: str = "") -> None:
        super().__init__(errno, os.strerror(errno))
        self.operation = operation
        self.text = text
        self.hint = hint

    def __str__(self) -> str:
        detail = f'; the kernel says "{self.text}"' if self.text else ""
        hint = f"; {self.hint}" if self.hint else ""
        return f"{self.operation}: {self.strerror}{detail}{hint}"


class ServiceExists(KernelError):
    """EEXIST for a service: somebody added it after our read. :meth:`IPVSTable.converge` settles such races."""


class DestinationExists(KernelError):
    """EEXIST for a destination: somebody added it after our read. :meth:`IPVSTable.converge` settles such races."""


class NoSuchService(KernelError, KeyError):
    """ESRCH: the service is not, or no longer, in the kernel's table. A ``KeyError``, as ``table[service]`` raises it."""


class NoSuchDestination(KernelError):
    """ENOENT for a destination: its service exists, the destination does not."""


class NoSuchScheduler(KernelError):
    """ENOENT for a service: the kernel has no such scheduler or persistence engine, and could not load it.

    Their modules are called ``ip_vs_NAME`` and ``ip_vs_pe_NAME``; loading one takes CAP_SYS_MODULE, or CAP_NET_ADMIN for
    the kernel to load it for you.
    """


class NotPermitted(KernelError):
    """EPERM: IPVS needs CAP_NET_ADMIN in the host's user namespace (GENL_ADMIN_PERM), even for reading.

    Rootless containers never have it.
    """


_BAD_DESTINATION = (
    "its address is not unicast, or is of the other family without a tunnel, or this namespace's loopback device is down "
    "(ip link set lo up), or its upper threshold is above 2147483647, which newer kernels refuse"
)


def kernel_error(errno: int, command: int, operation: str, text: str = "", *, names: Sequence[str] = ()) -> KernelError:
    """Build the exception for a positive errno. ENOENT and EEXIST mean different things for services and destinations.

    ``command`` is the refused generic netlink command (``IPVS_CMD_*`` in linux/ip_vs.h), or 0. ``names`` are the scheduler and
    persistence engine of the service concerned, if any.
    """
    of_destination, of_service, of_daemon = command in {5, 6, 7}, command in {1, 2}, command in {9, 10}
    if errno in {EPERM, EACCES}:
        return NotPermitted(
            errno, operation, text, "run as root, or give the process CAP_NET_ADMIN; a rootless container cannot have it"
        )
    if errno == ENOENT and of_service:
        modules = [f"ip_vs_{name}" if at == 0 else f"ip_vs_pe_{name}" for at, name in enumerate(names)]
        hint = f"the kernel has no {' or no '.join(names)} and could not load it: modprobe {' '.join(modules)}"
        if names:
            hint += substitute_advice(names[0])
        if names and (meant := scheduler_meant(names[0])):
            hint = f"did you mean {meant!r}? Otherwise {hint}"
        return NoSuchScheduler(errno, operation, text, hint)
    if errno == EEXIST and not of_daemon:
        return (DestinationExists if of_destination else ServiceExists)(errno, operation, text)
    if errno == ENOENT and of_destination:
        return NoSuchDestination(errno, operation, text)
    if errno == ESRCH and not of_daemon:
        return NoSuchService(errno, operation, text, "there is no such service")
    hints = {
        ENODATA: "the kernel's answer was lost, so the operation may or may not have been applied",
        ECANCELED: "not tried, after an earlier failure",
        EEXIST: "a daemon of this role is already running",
        ESRCH: "no daemon of this role is running",
    }
    hint = _BAD_DESTINATION if errno == EINVAL and of_destination else hints.get(errno, "")
    return KernelError(errno, operation, text, hint)


class ApplyError(IPVSError):
    """Part of a plan failed and the rest was applied; see ``report``."""

    def __init__(self, report: ApplyReport) -> None:
        super().__init__(report)
        self.report = report

    def __str__(self) -> str:
        failed = self.report.failed
        lines = [f"{len(failed)} of {len(self.report.plan)} operations failed"]
        lines += [f"  {failure}" for failure in failed[:5]]
        if len(failed) > 5:  # noqa: PLR2004 - a screenful is enough; the report has all
            lines.append(f"  and {len(failed) - 5} more")
        return "\n".join(lines)


class NotConverged(IPVSError):
    """After every attempt the table still differs from what is desired: another writer, or a kernel that ignores a setting.

    Everything else was applied. ``remaining`` is the rest of the plan, and ``report`` describes the last attempt.
    """

    def __init__(self, attempts: int, remaining: Plan, report: ApplyReport | None) -> None:
        super().__init__(attempts, remaining, report)
        self.attempts = attempts
        self.remaining = remaining
        self.report = report

    def __str__(self) -> str:
        first = "\n".join(f"  {operation}" for operation in self.remaining[:5])
        why = "\n" + "\n".join(f"  {failure}" for failure in self.report.failed[:5]) if self.report else ""
        return (
            f"after {self.attempts} attempts {len(self.remaining)} operations are still needed "
            f"(another program is changing the table, or the kernel ignores a setting):\n{first}{why}"
        )
