"""Words the log's lines about host names whose addresses change, and limits them. Pure."""

from collections import Counter
from collections.abc import Sequence
from math import inf
from typing import Final

from pyminuteman._util.strings import abbreviate
from pyminuteman.sources.host_names.own_name import THIS_NODE
from pyminuteman.sources.host_names.saved_addresses import Addresses

_PERIOD_SECONDS: Final = 3600.0
_LINES_OF_NAME: Final = 5
"""In one period. The name of a pool may have other addresses in every answer."""
_LINES_OF_SOURCE: Final = 200


class NameChanges:
    """The addresses of one source's names, as the log last had them. A change that is held back comes in the next period."""

    def __init__(self) -> None:
        self._told: dict[str, tuple[str, ...]] = {}
        self._counts: Counter[str] = Counter()
        self._period_end = -inf

    def lines(self, addresses: Addresses, now: float) -> list[str]:
        """Take the present addresses. The first ones of a name are no change."""
        if now >= self._period_end:
            self._period_end = now + _PERIOD_SECONDS
            self._counts.clear()
        self._told = {name: self._told.get(name, found) for name, found in addresses.items()}
        lines = []
        for name, found in addresses.items():
            if found == self._told[name] or self._counts[name] == _LINES_OF_NAME:
                continue
            if self._counts.total() == _LINES_OF_SOURCE:
                break
            line = f"the host name {name} has changed from {_text(self._told[name])} to {_text(found)}"
            self._told[name] = found
            self._counts[name] += 1
            if self._counts.total() == _LINES_OF_SOURCE:
                line += "; so many names change that no more are logged for up to an hour"
            elif self._counts[name] == _LINES_OF_NAME:
                line += "; it changes often, so it is not logged again for up to an hour"
            lines.append(line)
        return lines


def _text(addresses: Sequence[str]) -> str:
    return "this node's address" if THIS_NODE in addresses else abbreviate(addresses, 16)
