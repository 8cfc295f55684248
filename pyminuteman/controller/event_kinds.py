"""The kinds of events. The command line lists them too, so this module imports nothing that is slow to load."""

from typing import Final

KINDS: Final = (
    "member_up",
    "member_suspect",
    "member_unheard",
    "member_down",
    "member_left",
    "member_updated",
    "isolated",
    "conflict",
    "partition",
    "stall",
    "vip_added",
    "vip_changed",
    "vip_removed",
    "backend_out",
    "backend_in",
    "failed_open",
    "second_chance",
    "refused",
    "source_failing",
    "source_stale",
    "source_good",
    "sync",
    "sync_failed",
    "held_back",
    "foreign",
    "drained",
    "undrained",
    "weight",
    "reload",
    "host",
    "namespace",
    "floating",
)
"""All event kinds, for clients that subscribe by kind."""
