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
    """VIPs by the keys that describe them. Empty at first."""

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
        vips: list[VIP] = []
        described_by: dict[VIPKey, bytes] = {}
        problems = [SourceProblem(_shown(key), reason) for key, reason in self._reasons.items()]
        unknown = set(self._unknown.values())
        for key in sorted(self._vips):
            vip = self._vips[key]
            owner = described_by.setdefault(vip.key, key)
            if owner == key:
                vips.append(vip)
            else:
                unknown.add(None)  # one of the two may be meant for another VIP
                reason = f"{vip.key} is described by {_shown(owner)} already; no VIP is removed until the duplicate is gone"
                problems.append(SourceProblem(_shown(key), reason))
        return SourceState.of(vips, problems, unknown)


def _read(value: bytes) -> object:
    try:
        return parse("json", decode(value, ""), "")
    except ConfigurationError as error:
        where = f"{error.key}: " if error.key else ""
        raise SourceError(f"its value is not JSON: {where}{error.reason}") from None


def _shown(key: bytes) -> str:
    text = key.decode(errors="backslashreplace")
    return text if text.isprintable() else ascii(text)
