"""Builds a state from a key-value store with one VIP document per key. Pure.

A key with an invalid value is reported and keeps its last valid VIP; without one, the VIP is :attr:`SourceState.unknown`. So a
typo removes nothing. If two keys describe the same VIP, the first in key order wins and the other is reported.
"""

from __future__ import annotations

from collections.abc import Mapping

from pyminuteman.errors import ConfigurationError
from pyminuteman.plain.text import decode, parse
from pyminuteman.sources.base import SourceError, SourceProblem, SourceState
from pyminuteman.sources.document import key_of, parse_vip, until_right
from pyminuteman.vips.model import VIP, VIPKey


class KeyedVIPs:
    """The VIPs in a key-value store, updated incrementally."""

    def __init__(self) -> None:
        self._vips: dict[bytes, VIP] = {}
        self._reasons: dict[bytes, str] = {}
        self._unknown: dict[bytes, VIPKey | None] = {}

    def change(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Apply new values; None deletes a key."""
        for key, value in changes.items():
            self._reasons.pop(key, None)
            self._unknown.pop(key, None)
            if value is None:
                self._vips.pop(key, None)
                continue
            document = None
            try:
                document = _read(value)
                self._vips[key] = parse_vip(document, "")
            except SourceError as error:
                meant = key_of(document)
                if meant is not None or key not in self._vips:
                    self._unknown[key] = meant
                outcome = "its last valid content is used" if key in self._vips else until_right(meant)
                self._reasons[key] = f"{error}; {outcome}"

    def state(self) -> SourceState:
        problems = [SourceProblem(_shown(key), reason) for key, reason in self._reasons.items()]
        described = ((_shown(key), self._vips[key]) for key in sorted(self._vips))
        return SourceState.of_places(described, problems, self._unknown.values())


def _read(value: bytes) -> object:
    try:
        return parse("json", decode(value, ""), "")
    except ConfigurationError as error:
        where = f"{error.key}: " if error.key else ""
        raise SourceError(f"its value is not JSON: {where}{error.reason}") from None


def _shown(key: bytes) -> str:
    text = key.decode(errors="backslashreplace")
    return text if text.isprintable() else ascii(text)
