"""Lets an idle connection live until TCP's first keepalive. By default, IPVS forgets it after 15 minutes.

1. The timeout is raised only while it has the kernel's default. Any other value is somebody's choice.
2. It applies to all services of a network namespace, so it is not raised while another program has one there.
3. It is not lowered when another program comes later, because open connections rely on it by then.
"""

import math
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Final

from pyminuteman._util.strings import abbreviate
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.host.sysctls import read_sysctl
from pyminuteman.ipvs import IPVSError, NetlinkBackend, ServiceKey, Timeouts
from pyminuteman.ipvs.control import TIMEOUT_MAX_SECONDS

DEFAULT_SECONDS: Final = 900
"""IPVS's default for an established connection (tcp_timeouts in ip_vs_proto_tcp.c)."""
WHY: Final = (
    "after IPVS has forgotten a connection, the client's next request is reset and anything that the server sends is "
    "lost. This affects connection pools and subscriptions, unless they send keepalives in time"
)
_KEEPALIVE_SECONDS: Final = 7200
"""Linux's default (TCP_KEEPALIVE_TIME). Containers and other machines have it even if the host has lowered its own."""


def timeout_above(keepalive_seconds: int) -> int:
    """A timeout for IPVS that outlasts the wait for a keepalive. A timer may be an eighth late (kernel/time/timer.c)."""
    return min(keepalive_seconds + math.ceil(keepalive_seconds / 8), TIMEOUT_MAX_SECONDS)


class IdleTimeoutStep:
    """The set-up step for IPVS's timeout of TCP connections.

    Args:
        of_others: Returns those of the kernel's services that belong to another program.

    Attributes:
        is_settled: Whether a check has found a timeout other than the default.
    """

    name = "idle timeout"
    identity = "host.idle_timeout"

    def __init__(
        self,
        journal: Journal,
        netns: str | None = None,
        of_others: Callable[[frozenset[ServiceKey]], Collection[ServiceKey]] = frozenset,
    ) -> None:
        self._journal, self._netns, self._of_others = journal, netns, of_others
        self.is_settled = False

    def check(self) -> Finding:
        try:
            return self._check()
        except HostSetupError as error:  # the other steps report the cause
            return Finding(
                self.identity, Severity.INFO, f"the timeout for idle connections was not checked: {error.reason}", WHY
            )

    def _check(self) -> Finding:
        with self._kernel() as kernel:
            seconds = kernel.timeouts().tcp
            what = f"IPVS forgets an idle TCP connection after {seconds} s"
            if seconds != DEFAULT_SECONDS:
                self.is_settled = True
                return Finding(self.identity, Severity.OK, what, WHY)
            services = frozenset(kernel.rates())
        wanted = self._wanted_seconds()
        command = f"minuteman ipvs timeouts --tcp {wanted}"
        if others := self._of_others(services):
            what += f", and that stays, because another program has {abbreviate(sorted(others))}"
            fix = f"if a longer time suits that program too, set ipvs.tcp_timeout_seconds = {wanted}, or type: {command}"
            return Finding(self.identity, Severity.INFO, what, WHY, fix)
        return Finding(self.identity, Severity.WARNING, f"{what}, before TCP's first keepalive", WHY, command, fixable=True)

    def apply(self) -> None:
        wanted = self._wanted_seconds()
        # The key is the value that we write, so that the undo can tell it from an administrator's.
        self._journal.remember(namespace_id(self._netns), self.name, {str(wanted): str(DEFAULT_SECONDS)})
        with self._kernel() as kernel:
            kernel.set_timeouts(Timeouts(tcp=wanted))

    def undo(self) -> bool:
        """Restore the default, unless somebody else has changed the timeout since."""
        namespace = namespace_id(self._netns)
        written = self._journal.recall(namespace, self.name)
        if not written:
            return False
        with self._kernel() as kernel:
            is_ours = str(kernel.timeouts().tcp) in written
            if is_ours:
                kernel.set_timeouts(Timeouts(tcp=DEFAULT_SECONDS))
        self._journal.forget(namespace, self.name)
        self.is_settled = False
        return is_ours

    def _wanted_seconds(self) -> int:
        own_keepalive = int(read_sysctl("net.ipv4.tcp_keepalive_time", self._netns) or 0)
        return timeout_above(max(own_keepalive, _KEEPALIVE_SECONDS))

    @contextmanager
    def _kernel(self) -> Iterator[NetlinkBackend]:
        try:
            with NetlinkBackend(netns=self._netns) as kernel:
                yield kernel
        except IPVSError as error:
            raise HostSetupError(self.name, str(error)) from error
