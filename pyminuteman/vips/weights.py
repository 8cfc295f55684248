"""Finds weights that a VIP's scheduler ignores, in sources and in operators' orders. Pure.

``rr``, ``lc`` and ``dh`` ask only whether a weight is 0 (ip_vs_rr.c, ip_vs_lc.c and ip_vs_dh.c in net/netfilter/ipvs).
A slow start puts ``wrr`` into the kernel, but keeps their equal shares, so the VIP's own setting counts.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from pyminuteman._util.strings import abbreviate
from pyminuteman.vips.model import VIP

_WITH_WEIGHTS: Final = {"rr": "wrr", "lc": "wlc", "dh": "mh"}
"""The schedulers that ignore weights, each with the nearest one that does not."""


class Weighed(NamedTuple):
    """A backend behind one VIP, as an order finds it. ``override`` is the weight of an earlier order."""

    vip: str
    scheduler: str
    weight: int
    override: int | None


class Answer(NamedTuple):
    """What to tell the author of an order. The text is empty if the order has its full effect."""

    text: str = ""
    is_refused: bool = False


def weights_warning(vip: VIP) -> str:
    """What to tell the owner of a VIP whose weights differ in vain; empty for any other."""
    scheduler = vip.settings.scheduler
    if scheduler not in _WITH_WEIGHTS:
        return ""
    # A backup never shares clients with an ordinary backend.
    kinds = {(backend.backup, backend.weight) for backend in vip.backends if backend.weight and not backend.is_halted}
    if len(kinds) == len({is_backup for is_backup, _ in kinds}):
        return ""
    return (
        f"{vip.key} has different weights, but its scheduler {scheduler} ignores them. "
        f'Give it scheduler = "{_WITH_WEIGHTS[scheduler]}", or make the weights equal'
    )


def judge_order(weight: int, places: Sequence[Weighed]) -> Answer:
    """Refuse an order that has no effect behind any of its VIPs, and warn of one that has only a part."""
    in_vain = [place for place in places if _is_ignored(weight, place)]
    if not in_vain:
        return Answer()
    first = in_vain[0]
    vips = list(dict.fromkeys(place.vip for place in in_vain if place.scheduler == first.scheduler))
    text = (
        f"the scheduler {first.scheduler} of {abbreviate(vips)} ignores all weights but 0, so the backend gets a full share "
        f'there. For the weight to count, set scheduler = "{_WITH_WEIGHTS[first.scheduler]}"'
    )
    # Any weight brings a backend into use that has none, and a script may repeat that order.
    brings_in = any(0 in {place.weight, place.override} or weight == place.override for place in in_vain)
    return Answer(text, is_refused=len(in_vain) == len(places) and not brings_in)


def _is_ignored(weight: int, place: Weighed) -> bool:
    if weight in {0, place.weight or 1}:  # scripts take a backend out and bring it back in this way, and may repeat either step
        return False
    return place.scheduler in _WITH_WEIGHTS
