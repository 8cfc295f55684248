"""Since when each backend has been failing, and how often it has failed. Pure.

A failure lasts until the backend works again or is taken out on purpose, whatever reasons it has in between.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import Reason, Resolution
from pyminuteman.vips.table.failures import failing


class Failures(NamedTuple):
    """Those of one backend of one VIP, since this node started.

    Attributes:
        since: When the present failure began, in seconds of the epoch; None if there is none.
    """

    times: int = 0
    since: float | None = None


NO_FAILURES: Final = Failures()
OfVIP = Mapping[BackendKey, Failures]


class FailureHistory:
    """The failures of all VIPs. ``known`` has only the backends that have had one, and its values are never changed."""

    def __init__(self) -> None:
        self.known: dict[VIPKey, OfVIP] = {}

    def forget(self, vip: VIPKey) -> None:
        self.known.pop(vip, None)

    def follow(self, resolution: Resolution, at: float) -> tuple[dict[BackendKey, Reason], dict[BackendKey, float]]:
        """Take in a VIP's new state.

        Return the failures that have begun, and the seconds that those lasted which have ended.
        """
        before = self.known.pop(resolution.vip.key, {})
        now = failing(resolution)
        listed = {backend.key for backend in resolution.vip.backends} if before else set()
        after = {key: failures for key, failures in before.items() if key in listed}
        begun: dict[BackendKey, Reason] = {}
        ended = {}
        for key, (times, since) in after.items():
            if since is not None and key not in now:
                ended[key] = at - since
                after[key] = Failures(times)
        for key, reason in now.items():
            times, since = after.get(key, NO_FAILURES)
            if since is None and reason is not Reason.WAITING:  # a backend also waits after a drain or a deploy
                begun[key] = reason
                after[key] = Failures(times + 1, at)
        if after:
            self.known[resolution.vip.key] = after
        return begun, ended
