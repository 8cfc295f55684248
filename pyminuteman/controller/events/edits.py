"""Tells what an edit has done to a VIP, and in which source and on which host it was made. Pure."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from pyminuteman._util.strings import abbreviate, counted
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, BackendKey, VIPKey
from pyminuteman.vips.settings import SETTINGS
from pyminuteman.vips.shown import with_title

_NAMED_MAX: Final = 10
"""So many backends are named in a text."""
_LISTED_MAX: Final = 100
"""So many are listed in an event's data."""


class Edit(NamedTuple):
    """A VIP that was added, changed or removed.

    Attributes:
        origins: The sources that have made the change, each with the name of its host.
        changed: What else differs, such as the keys of settings.
        total: The number of backends that the VIP lists now.
    """

    kind: str
    vip: VIPKey
    title: str
    origins: Sequence[tuple[str, str]]
    added: Sequence[BackendKey] = ()
    removed: Sequence[BackendKey] = ()
    changed: Sequence[str] = ()
    total: int = 0

    def describe(self) -> tuple[str, dict[str, Any]]:
        """The text and the data of its event."""
        sources = sorted({source for source, _ in self.origins})
        hosts = sorted({host for _, host in self.origins if host})
        origin = f"the source {abbreviate([repr(source) for source in sources])}" if sources else "its source"
        if hosts:
            origin += f" on {abbreviate(hosts)}"
        data: dict[str, Any] = {"vip": str(self.vip), "sources": sources, "hosts": hosts[:_LISTED_MAX]}
        if self.title:
            data["title"] = self.title
        subject = with_title(self.vip, self.title)
        if self.kind == "vip_removed":
            return f"{subject} was removed from {origin}", data
        data["backends"] = self.total
        if self.kind == "vip_added":
            listed = f": {abbreviate(self.added, _NAMED_MAX)}" if self.added else ""
            return f"{subject} is defined by {origin}, with {counted(self.total, 'backend')}{listed}", data
        data["added"] = [str(key) for key in self.added[:_LISTED_MAX]]
        data["removed"] = [str(key) for key in self.removed[:_LISTED_MAX]]
        parts = (("added", self.added), ("removed", self.removed), ("changed", self.changed))
        what = "; ".join(f"{verb} {abbreviate(items, _NAMED_MAX)}" for verb, items in parts if items)
        result = (
            f"It has {counted(self.total, 'backend')} now" if self.total else "It has no backend now, and refuses its clients"
        )
        return f"{subject}: {origin} has {what}. {result}", data


class Edits:
    """Compares the definitions of VIPs. ``claims_on`` returns the present claims on a VIP."""

    def __init__(self, claims_on: Callable[[VIPKey], Sequence[Claim]]) -> None:
        self._claims_on = claims_on
        self._claims: dict[VIPKey, Sequence[Claim]] = {}
        """As of each VIP's last change. Only these can tell who has listed a backend that is gone."""

    def removal(self, vip: VIP, name_of: Callable[[str], str]) -> Edit:
        return Edit("vip_removed", vip.key, vip.settings.title, _origins(self._claims.pop(vip.key, ()), name_of))

    def follow(self, old: VIP | None, new: VIP, name_of: Callable[[str], str]) -> Edit | None:
        """None if nothing differs that the events of backends would not tell."""
        claims = self._claims_on(new.key)
        title, total = new.settings.title, len(new.backends)
        if old is None:
            self._claims[new.key] = claims
            keys = [backend.key for backend in new.backends]
            return Edit("vip_added", new.key, title, _origins(claims, name_of), keys, total=total)
        claims_before, self._claims[new.key] = self._claims.get(new.key, ()), claims
        had, has = ({backend.key: backend.weight for backend in vip.backends} for vip in (old, new))
        added = [key for key in has if key not in had]
        removed = [key for key in had if key not in has]
        # A weight that becomes 0, or ceases to be, takes the backend out or puts it back.
        weighted = [key for key, weight in has.items() if weight and had.get(key) and had[key] != weight]
        settings = [row.key for row in SETTINGS if getattr(old.settings, row.field) != getattr(new.settings, row.field)]
        if not (added or removed or weighted or settings):
            return None
        authors = [*_listing(claims, {*added, *weighted}), *_listing(claims_before, set(removed))]
        if settings:
            authors += [claim for claim in claims if claim.vip.settings == new.settings]
        changed = [*settings, *(f"the weight of {key} to {has[key]}" for key in weighted)]
        return Edit("vip_changed", new.key, title, _origins(authors or claims, name_of), added, removed, changed, total)


def _listing(claims: Iterable[Claim], keys: set[BackendKey]) -> list[Claim]:
    """The claims that list any of these backends."""
    if not keys:
        return []
    lists: dict[int, bool] = {}  # the claims of nodes that read the same source share their VIP
    found = []
    for claim in claims:
        if id(claim.vip) not in lists:
            lists[id(claim.vip)] = not keys.isdisjoint([backend.key for backend in claim.vip.backends])
        if lists[id(claim.vip)]:
            found.append(claim)
    return found


def _origins(claims: Iterable[Claim], name_of: Callable[[str], str]) -> list[tuple[str, str]]:
    return [(claim.source, name_of(claim.node)) for claim in claims]
