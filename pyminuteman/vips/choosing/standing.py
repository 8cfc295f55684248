"""The one record of a backend in trouble behind one VIP: how bad it is, who has found that, and in which words. Pure."""

from collections.abc import Mapping
from enum import Enum, IntEnum, auto
from typing import Final, NamedTuple

from pyminuteman.addresses import NodeId
from pyminuteman.vips.model import BackendKey, VIPKey


class Trouble(IntEnum):
    """What speaks against a backend, from least to worst."""

    NONE = 0

    # Doubts
    ON_TRIAL = auto()
    """It was lagging, and may have one connection."""
    LAGGING = auto()
    """It serves this host's clients worse than its siblings do."""
    STRAINED = auto()
    """It answers, but has missed probes lately, as a server does whose queue is full."""
    FLAPPING = auto()
    """It answers again after repeated failures, but not yet for long enough."""
    OVERLOADED = auto()
    """It is strained, and silent at the moment."""
    SUSPECTED = auto()
    """Its host is not heard."""
    ACCUSED = auto()
    """A check has failed in a way that may be wrong, and this host's probes have yet to confirm it."""
    SILENT = auto()
    """It does not answer this host's probes."""
    NEVER_ANSWERED = auto()
    """It is routed, and has never answered at its own address, although a sibling does. It may listen on the VIP alone."""

    # Not admitted. These backends take no connections yet, so nothing that works is changed by keeping them out.
    UNPROVEN = auto()
    """It was out when this node started or its host returned, and has not proved itself since."""
    UNCHECKED = auto()
    """It is new, and has not passed its health check yet."""

    # Proofs. A backend that answers wrongly may still serve some requests, so it comes first.
    UNHEALTHY = auto()
    """It fails its health check."""
    EJECTED = auto()
    """It refuses connections, or has been silent for too long."""
    DOWN = auto()
    """Its host is dead, or has left."""

    @property
    def is_proof(self) -> bool:
        return self >= Trouble.UNHEALTHY


class Finder(Enum):
    """Who has found a trouble."""

    CHECK = auto()
    """A health check, on this node or another."""
    PROBE = auto()
    """This host's own connections to the backend."""
    HOST = auto()
    """The probes of the backend's host."""
    CLIENTS = auto()
    """A comparison of how this host's clients fare."""
    ADMISSION = auto()
    """The wait for a check's first result."""


class Finding(NamedTuple):
    """The reason for a trouble.

    Attributes:
        words: The error of a check or a probe. They are empty while it passes.
        node: The other node whose check it is, if any.
        is_refusal: Whether the backend has refused the connection.
    """

    by: Finder | None = None
    words: str = ""
    node: NodeId | None = None
    is_refusal: bool = False


class Standing(NamedTuple):
    """All that was decided about a backend behind one VIP.

    Attributes:
        trouble: The worst that speaks against it.
        is_unhealthy: Whether it is proved to fail its health check.
        is_excused: Whether it keeps its weight while its host is only suspected, because its clients belong to it.
        keeps_connections: Whether no failure removes it, because this host's own link may be at fault.
        has_other_role: Whether its failed check is no fault, as when a replica fails the check of the primary's VIP.
        has_long_failed: Whether it has long failed its check while another passed.
        finding: The reason. It is only shown, so a change of it alone resolves no VIP again.
    """

    trouble: Trouble = Trouble.NONE
    is_unhealthy: bool = False
    is_excused: bool = False
    keeps_connections: bool = False
    has_other_role: bool = False
    has_long_failed: bool = False
    finding: Finding = Finding()

    def has_effect_of(self, other: Standing) -> bool:
        return self[:-1] == other[:-1]


WELL: Final = Standing()
"""That of a backend without a record."""
type Standings = Mapping[tuple[VIPKey, BackendKey], Standing]
