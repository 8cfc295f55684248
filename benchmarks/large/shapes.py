"""The clusters that are measured: their hosts, their backends, and who lists which."""

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

REAL = 0
"""The number of the host that has the real daemon."""
PLAYED_NETWORK = "10.62.0.0/16"
FIRST_PORT = 8000
VIP_PORT = 80
SOURCE = "services"


class Listing(Enum):
    OWN_FILES = "own files"
    SAME_FILE = "the same file"
    REGISTRY = "a registry"


class Task(NamedTuple):
    """One backend of one VIP."""

    vip: str
    host: int
    port: int


@dataclass(frozen=True)
class Shape:
    listing: Listing
    nodes: int
    backends: int
    vips: int

    @property
    def title(self) -> str:
        vips = "one VIP" if self.vips == 1 else f"{self.vips:,} VIPs"
        return f"{self.nodes:,} hosts with {self.listing.value}, and {self.backends:,} backends in {vips}"

    @property
    def backends_per_host(self) -> int:
        return self.backends // self.nodes

    def tasks_on(self, host: int) -> set[Task]:
        first = host * self.backends_per_host
        return {Task(_address("11.0", (first + at) % self.vips), host, FIRST_PORT + at) for at in range(self.backends_per_host)}

    def listed_by(self, host: int) -> set[Task]:
        if self.listing is Listing.SAME_FILE:
            return {task for other in range(self.nodes) for task in self.tasks_on(other)}
        return self.tasks_on(host)


def played_address(host: int) -> str:
    return _address("10.62", host)


def _address(network: str, number: int) -> str:
    return f"{network}.{number // 250}.{number % 250 + 1}"


SHAPES = {
    "own-100": Shape(Listing.OWN_FILES, nodes=100, backends=10_000, vips=100),
    "own-1000": Shape(Listing.OWN_FILES, nodes=1000, backends=10_000, vips=100),
    "same-file": Shape(Listing.SAME_FILE, nodes=100, backends=300, vips=100),
    "registry": Shape(Listing.REGISTRY, nodes=300, backends=3000, vips=10),
    "one-vip": Shape(Listing.OWN_FILES, nodes=1000, backends=10_000, vips=1),
    "many-vips": Shape(Listing.OWN_FILES, nodes=1000, backends=10_000, vips=1000),
    "same-long-file": Shape(Listing.SAME_FILE, nodes=100, backends=1000, vips=100),
}
DEFAULT_SHAPES = ["own-100", "own-1000", "same-file", "registry"]
