"""The names of the kernel's schedulers. Pure."""

from typing import Final

SCHEDULERS: Final = ("rr", "wrr", "lc", "wlc", "fo", "ovf", "lblc", "lblcr", "dh", "sh", "mh", "sed", "nq", "twos")
"""The schedulers of mainline Linux (net/netfilter/ipvs); a kernel may have others."""
_ALIASES: Final = {
    "round-robin": "rr",
    "roundrobin": "wrr",  # HAProxy's follows weights
    "weighted-round-robin": "wrr",
    "least-connection": "lc",
    "least-connections": "lc",
    "leastconn": "wlc",
    "weighted-least-connection": "wlc",
    "source": "sh",
    "source-hash": "sh",
    "maglev": "mh",
}
_SUBSTITUTES: Final = {"mh": "the scheduler sh, or persistence", "fo": "one ordinary backend and a backup"}
"""What to use on a kernel that was built without a scheduler. Raspberry Pi OS lacks these two."""


def substitute_advice(name: str) -> str:
    """A clause to follow the advice to load a scheduler's module, or "" if no substitute is known."""
    return f"; if there is no such module, use {_SUBSTITUTES[name]}" if name in _SUBSTITUTES else ""


def scheduler_meant(name: str) -> str:
    """The scheduler that a wrong name seems to mean, or "". An unfamiliar name may be a third party's module."""
    if name in SCHEDULERS:
        return ""
    from difflib import get_close_matches  # noqa: PLC0415 - slow to import, and seldom needed

    name = name[:100].lower()  # the comparison takes 40 bytes for each character
    return _ALIASES.get(name) or "".join(get_close_matches(name, SCHEDULERS, 1, 0.75))
