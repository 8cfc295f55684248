"""Options of the Consul source."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from pyminuteman.errors import ConfigurationError
from pyminuteman.sources.tags import vip_document

CONSISTENCIES: Final = ("stale", "default", "consistent")
"""Consul's consistency modes (api-docs, features/consistency)."""
WAIT_MAX_SECONDS: Final = 600.0
"""Consul's own limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsulOptions:
    """Options of the Consul source.

    Attributes:
        services: The VIP of each service: a document without backends, or a string as in tags (``tcp://198.18.0.1:80``).
        tags: Whether services may claim VIPs by their tags, too.
        datacenter: Empty for the agent's own.
        keep_critical: Keep failing instances at weight 0 instead of removing them, so that their connections survive and a VIP
            keeps its backends when all fail.
        keep_warning: Keep instances in the warning state at ``Weights.Warning``, as Consul's DNS does by default. Implied by
            ``keep_critical``.
        with_agents: Consul's nodes are members of our cluster, under the same addresses: a backend is reachable while its node
            is.
        wait_seconds: How long a query may stay open (1 to 600).
        pause_seconds: Minimum interval between queries of one watch, with a burst of two (0 to 60).
        settle_seconds: How long changes are batched.
        consistency: Who may answer: any server (``stale``), the leader (``default``), or the leader once a majority has
            confirmed it (``consistent``).

    Raises:
        ConfigurationError: A number out of its range.
    """

    services: Mapping[str, Mapping[str, object] | str] = field(default_factory=dict)
    tags: bool = True
    datacenter: str = ""
    keep_critical: bool = False
    keep_warning: bool = False
    with_agents: bool = False
    wait_seconds: float = 300.0
    pause_seconds: float = 0.2
    settle_seconds: float = 0.05
    consistency: str = "stale"

    def __post_init__(self) -> None:
        for name, low, high in (
            ("wait_seconds", 1.0, WAIT_MAX_SECONDS),
            ("pause_seconds", 0.0, 60.0),
            ("settle_seconds", 0.0, 60.0),
        ):
            value = getattr(self, name)
            if not low <= value <= high:
                raise ConfigurationError(None, f"consul {name}", f"{value!r} is not from {low:g} to {high:g}")
        if self.consistency not in CONSISTENCIES:
            known = ", ".join(CONSISTENCIES)
            raise ConfigurationError(None, "consul consistency", f"{self.consistency!r:.40} is none of {known}")
        if not self.services and not self.tags:
            raise ConfigurationError(
                None, "consul", "no service is selected: list services, or allow services to claim VIPs by tags"
            )

    @property
    def worst_state(self) -> str:
        """The worst check state that a backend may have."""
        return "critical" if self.keep_critical else "warning" if self.keep_warning else "passing"

    def documents(self) -> dict[str, Mapping[str, object]]:
        """The VIP document of each mapped service."""
        return {name: vip_document(vip) if isinstance(vip, str) else vip for name, vip in self.services.items()}
