"""Builds a state from a key-value store with one VIP document per key. Pure.

A key with an invalid value is reported and keeps its last valid VIP; without one, the VIP is :attr:`SourceState.unknown`. So a
typo removes nothing. If two keys describe the same VIP, the first in key order wins and the other is reported.
"""

from collections.abc import Mapping
from itertools import chain

from pyminuteman.errors import ConfigurationError
from pyminuteman.parsing.text import decode, parse
from pyminuteman.sources.base import SourceError, SourceProblem, SourceState
from pyminuteman.sources.document import entries_of, key_of, parse_vip, until_right
from pyminuteman.vips.model import VIP, VIPKey


class KeyedVIPs:
    """The VIPs in a key-value store, updated incrementally."""

    def __init__(self) -> None:
        self._vips: dict[bytes, list[VIP]] = {}
        self._reasons: dict[bytes, str] = {}
        self._unknown: dict[bytes, list[VIPKey | None]] = {}

    def change(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Apply new values; None deletes a key."""
        for key, value in changes.items():
            self._reasons.pop(key, None)
            self._unknown.pop(key, None)
            if value is None:
                self._vips.pop(key, None)
                continue
            entries: list[object] = [None]
            try:
                entries = entries_of(_read(value))
                self._vips[key] = [parse_vip(entry, "") for entry in entries]
            except SourceError as error:
                meant = [key_of(entry) for entry in entries]
                self._unknown[key] = [vip for vip in meant if vip is not None or key not in self._vips]
                outcome = "its last valid content is used" if key in self._vips else until_right(meant[0])
                self._reasons[key] = f"{error}; {outcome}"

    def state(self) -> SourceState:
        problems = [SourceProblem(_shown(key), reason) for key, reason in self._reasons.items()]
        described = ((_shown(key), vip) for key in sorted(self._vips) for vip in self._vips[key])
        return SourceState.of_places(described, problems, chain.from_iterable(self._unknown.values()))


def _read(value: bytes) -> object:
    try:
        return parse("json", decode(value, ""), "")
    except ConfigurationError as error:
        where = f"{error.key}: " if error.key else ""
        raise SourceError(f"its value is not JSON: {where}{error.reason}") from None


def _shown(key: bytes) -> str:
    text = key.decode(errors="backslashreplace")
    return text if text.isprintable() else ascii(text)
