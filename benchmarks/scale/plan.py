"""What is measured: the lanes, the sizes, and the backends of one case."""

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import NamedTuple

from pyminuteman.health.hysteresis import CheckPolicy

POLICY = CheckPolicy()
LANES = {"minuteman": "pyminuteman", "haproxy": "HAProxy", "keepalived": "keepalived"}
STATES = {
    "healthy": "All backends healthy",
    "failing": "Half of the backends refuse connections",
    "http": "HTTP checks",
    "http-expect": "HTTP checks that expect a text",
    "https": "HTTPS checks",
}
SIZES = (10, 1_000, 10_000)
WEB_NAME, WEB_PATH = "web", "/health"
BACKENDS_PER_VIP = 10

VIPS = IPv4Network("11.0.0.0/16")
BACKENDS = IPv4Network("10.70.0.0/15")
OPEN_PORT, CLOSED_PORT = 8000, 8001
VICTIM_PORTS = (8002, 8003, 8004, 8005)
"""Four, so that their VIP keeps one backend even if half have failed. Without any, the daemon would use them all again."""


class WebCheck(NamedTuple):
    sizes: tuple[int, ...]
    expect: str = ""
    is_tls: bool = False


WEB_CHECKS = {
    "http": WebCheck((2_000, 10_000)),
    "http-expect": WebCheck((2_000, 10_000), expect="ok"),
    "https": WebCheck((500,), is_tls=True),  # the server's core could not make many more handshakes
}
"""By state. The other states have checks that only connect."""


class Backend(NamedTuple):
    address: str
    port: int


Table = dict[str, list[Backend]]
"""The backends of each VIP."""


def table_of(ports: Iterable[int]) -> Table:
    """One backend for each port, in VIPs of ten."""
    table: Table = {}
    for at, port in enumerate(ports):
        vip = str(VIPS[1 + at // BACKENDS_PER_VIP])
        table.setdefault(vip, []).append(Backend(str(BACKENDS[1 + at]), port))
    return table


@dataclass(frozen=True, slots=True)
class Case:
    lane: str
    size: int
    state: str

    @property
    def web_check(self) -> WebCheck | None:
        return WEB_CHECKS.get(self.state)

    def table(self) -> Table:
        """The victims, which die during the run, are in the first VIP."""
        ports = [OPEN_PORT] * self.size
        if self.state == "failing":
            ports[1::2] = [CLOSED_PORT] * (self.size // 2)
        for at, port in enumerate(VICTIM_PORTS):
            ports[2 * at] = port
        return table_of(ports)

    def failing(self) -> set[Backend]:
        return {backend for backends in self.table().values() for backend in backends if backend.port == CLOSED_PORT}

    def victims(self) -> list[Backend]:
        return [backend for backend in self.table()[str(VIPS[1])] if backend.port in VICTIM_PORTS]


def all_cases() -> list[Case]:
    cases = [Case(lane, size, state) for size in SIZES for state in ("healthy", "failing") for lane in LANES]
    for state, check in WEB_CHECKS.items():
        cases += [Case(lane, size, state) for size in check.sizes for lane in ("minuteman", "haproxy")]
    return cases
