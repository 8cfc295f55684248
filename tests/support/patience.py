"""Membership timeouts for tests that are not about failure detection: a node that a busy machine stalls is not suspected."""

from pyminuteman.membership import MembershipConfig

_TIMEOUTS = dict.fromkeys(
    ("timeout_min_seconds", "timeout_max_seconds", "timeout_stretched_max_seconds", "stall_seconds"), 30.0
)

PATIENT_CONFIG = MembershipConfig(**_TIMEOUTS)
"""For ``open_membership``."""
PATIENT_NODE = {"membership": _TIMEOUTS}
"""For the ``settings`` of ``open_node``."""
PATIENT_DAEMONS = {f"membership.{name}": str(seconds) for name, seconds in _TIMEOUTS.items()}
"""For the ``settings`` of a ``DaemonCluster``."""
