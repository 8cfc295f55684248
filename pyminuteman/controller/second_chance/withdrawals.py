"""Remembers the backends that VIPs have just lost, since a refusal may still be on its way from one. Pure."""

from collections.abc import Mapping
from typing import Final

from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint
from pyminuteman.vips.model import VIP, VIPKey
from pyminuteman.vips.resolution import Resolution

_KEPT_SECONDS: Final = 10.0
"""A client whose SYN was lost repeats it after 1, 3 and 7 s, and the kernel may send that to the same backend."""


class Withdrawals:
    """Those of one kernel. Times are seconds of a monotonic clock."""

    def __init__(self) -> None:
        self._until: dict[RawEndpoint, dict[VIPKey, float]] = {}

    def follow(self, before: Mapping[VIPKey, Resolution], after: Mapping[VIPKey, Resolution], now: float) -> None:
        """Note a change of these resolutions in the kernel."""
        self._until = {server: vips for server, vips in self._until.items() if max(vips.values()) > now}
        for key in before.keys() & after.keys():
            if before[key].vip is after[key].vip:
                continue
            for server in _servers(before[key]) - _servers(after[key]):
                self._until.setdefault(server, {})[key] = now + _KEPT_SECONDS

    def vips_of(self, server: RawEndpoint, now: float) -> list[VIPKey]:
        """The VIPs that have lost this backend."""
        return [key for key, until in self._until.get(server, {}).items() if until > now]


def about_to_lose(server: RawEndpoint, in_kernel: Mapping[VIPKey, Resolution], wanted: Mapping[VIPKey, VIP]) -> list[VIPKey]:
    """The VIPs that have this backend in the kernel, and a change that is not there yet."""
    changing = ((key, resolution) for key, resolution in in_kernel.items() if wanted.get(key) is not resolution.vip)
    return [key for key, resolution in changing if server in _servers(resolution)]


def _servers(resolution: Resolution) -> set[RawEndpoint]:
    return {(row.address, row.port) for _, rows in resolution.services for row in rows}
