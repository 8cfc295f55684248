"""What a client remembers about its push source, so that two programs can share a daemon."""

import warnings
from collections.abc import Iterable

from pyminuteman._util.strings import abbreviate


class OwnSource:
    """The source that a program has named, or else the one that its client found at the first push."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._is_named = bool(name)
        self._own_vips: set[str] = set()

    def remember(self, vips: Iterable[str]) -> None:
        """Note the keys of VIPs that this client sets."""
        if not self._is_named:
            self._own_vips.update(vips)

    def warn_of_foreign(self, removed: Iterable[str]) -> None:
        """Warn the caller of ``set_vips`` if it has removed VIPs that may be another program's."""
        if self._is_named:  # the program has said that the whole source is its own
            return
        foreign = [vip for vip in removed if vip not in self._own_vips]
        if foreign:
            warnings.warn(
                f"set_vips has removed {abbreviate(foreign)}, which this client had not set, from the source {self.name!r}. "
                "Give each program its own push source, and name it with source= when you make the client",
                stacklevel=3,
            )
