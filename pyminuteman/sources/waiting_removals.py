"""Keeps what a file has lost while it may be half-written. Pure.

1. A VIP or a backend that the file no longer has stays as it was. What the file adds or changes applies at once.
2. If a setting of a VIP has gone back to its default, its line may be still to come. So that VIP's settings stay as they were.
3. Each of these parts has its own deadline. So a file that is written again and again loses only what all its readings lack.
4. Backends are never used with another way of forwarding than the one that was listed with them, which they may not support.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from pyminuteman.sources.host_names.backend_names import NamesOfVIP
from pyminuteman.vips.model import VIP, BackendKey, VIPKey, VIPSettings
from pyminuteman.vips.settings import DEFAULTS, SETTINGS

_WHOLE: Final = "vip"
_SETTINGS: Final = "settings"

_Part = tuple[VIPKey, BackendKey | str]


@dataclass(frozen=True, slots=True)
class Listing:
    """The VIPs of one file.

    Attributes:
        named: The backends with host names, which ``vips`` lack.
        missing_since: The parts that are here although the file has lost them.
    """

    vips: tuple[VIP, ...] = ()
    named: Mapping[VIPKey, NamesOfVIP] = field(default_factory=dict)
    missing_since: Mapping[_Part, float] = field(default_factory=dict)

    def has_lost(self, key: VIPKey) -> bool:
        """Whether the file no longer lists this VIP at all."""
        return (key, _WHOLE) in self.missing_since


def with_lost_parts(before: Listing, read: Listing, now: float, longest_seconds: float) -> Listing:
    """What was read, together with the parts of ``before`` that have not been missing for ``longest_seconds``."""
    keeper = _Keeper(before, read, now, longest_seconds)
    for vip in before.vips:
        keeper.keep(vip)
    return Listing(tuple(keeper.vips.values()), keeper.named, keeper.missing_since)


class _Keeper:
    def __init__(self, before: Listing, read: Listing, now: float, longest_seconds: float) -> None:
        self._before = before
        self._now = now
        self._longest_seconds = longest_seconds
        self.vips = {vip.key: vip for vip in read.vips}
        self.named = dict(read.named)
        self.missing_since: dict[_Part, float] = {}
        self._lost_earlier: dict[VIPKey, dict[_Part, float]] = {}
        for (key, part), since in before.missing_since.items():
            if part != _WHOLE:
                self._lost_earlier.setdefault(key, {})[key, part] = since

    def keep(self, old: VIP) -> None:
        new = self.vips.get(old.key)
        if new is None:
            if self._stays(old.key, _WHOLE):
                self._keep_whole(old)
            return
        settings = new.settings
        if _has_lost_a_setting(old.settings, settings) and self._stays(old.key, _SETTINGS):
            settings = old.settings
        if old.settings.forward != new.settings.forward:  # rule 4
            if settings is old.settings:
                self._keep_whole(old)
            return
        self._keep_names(old.key)
        if new is old:
            return
        listed = {backend.key for backend in new.backends}
        lost = [backend for backend in old.backends if backend.key not in listed]
        kept = [backend for backend in lost if self._stays(old.key, backend.key)]
        if kept or settings is not new.settings:
            vip = replace(new, backends=(*new.backends, *kept), settings=settings)
            self.vips[old.key] = old if vip == old else vip  # later steps skip an object that they know

    def _keep_whole(self, old: VIP) -> None:
        self.vips[old.key] = old
        self.named.pop(old.key, None)
        if old.key in self._before.named:
            self.named[old.key] = self._before.named[old.key]
        # Its backends may have been missing for longer than the VIP, and their time goes on.
        self.missing_since |= self._lost_earlier.get(old.key, {})

    def _keep_names(self, key: VIPKey) -> None:
        old = self._before.named.get(key)
        if old is None:
            return
        new = self.named.get(key, old._replace(backends=()))
        listed = {BackendKey(name, template.port) for name, template in new.backends}
        known = {BackendKey(backend.name, backend.template.port): backend for backend in old.backends}
        lost = [called for called in known if called not in listed]
        kept = [known[called] for called in lost if self._stays(key, called)]
        if kept:
            self.named[key] = new._replace(backends=(*new.backends, *kept))

    def _stays(self, key: VIPKey, part: BackendKey | str) -> bool:
        """Decide on a part that is missing, and record since when."""
        since = self._before.missing_since.get((key, part), self._now)
        if self._now - since >= self._longest_seconds:
            return False
        self.missing_since[key, part] = since
        return True


def _has_lost_a_setting(old: VIPSettings, new: VIPSettings) -> bool:
    if old is new or old == new:
        return False
    names = [setting.field for setting in SETTINGS]
    return any(getattr(old, name) != getattr(new, name) == getattr(DEFAULTS, name) for name in names)
