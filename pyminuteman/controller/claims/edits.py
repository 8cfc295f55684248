"""Keeps what an edit of a VIP file would replace with something that the policy refuses. Pure.

The rules hold for the VIPs of a source, and again for the backends of each VIP. Both are called *parts* here.

1. An edit that adds a refused part removes no working part: the new one may be a typing error for it.
2. What it would have removed is *kept* until none of that edit's refused parts is left. One that is replaced by another refused
   part is still left.
3. Later edits are judged by themselves, so an old mistake does not stop a removal.
4. A stricter policy is no edit. Nothing is kept that the present policy refuses.
5. A file that is written in place gives its additions first, and its removals later. Together they are one edit.

The refused and the kept parts of an edit are stamped with its number. Each stamp is an entry ``edit/ID`` in the store, beside
the claims, so the rules hold across a restart. Other nodes do not read the stamps: to them a kept part is an ordinary claim.
"""

import json
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from hashlib import blake2b
from typing import Final, NamedTuple

from pyminuteman._util.pieces import Pieces
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey

PREFIX: Final = "edit/"
_VIPS: Final = ""
"""The scope of a source's VIPs. That of a VIP's backends is its key."""

type _Stamps = dict[str, int]
"""The number of an edit, by the name of a part."""


class Kept(NamedTuple):
    """A part that stays in use although its source no longer lists it, and a refused part of the same edit."""

    source: str
    part: str
    mistake: str


class Edits:
    """Follows the edits of one source.

    Attributes:
        kept: As of the last :meth:`follow`.
    """

    def __init__(self, source: str, claims: Collection[Claim] = (), entries: Iterable[bytes] = ()) -> None:
        """``claims`` and ``entries`` are what this node published before its restart. Stamps of other sources are skipped."""
        self.kept: list[Kept] = []
        self._source = source
        self._listed: Sequence[VIP] | None = None
        self._served = {claim.vip.key: claim.vip for claim in claims}
        self._without_check = {claim.vip.key: claim for claim in claims if claim.check_kind is not None}
        """Claims from before the restart whose checks cannot be run, because the store does not have their secrets."""
        self._stamps: dict[str, _Stamps] = {}
        self._added: dict[str, set[str]] = {}
        """The parts of each scope that an edit has added whose removals are still to come."""
        for entry in entries:
            with suppress(ValueError, TypeError):  # of a later release
                owner, scope, part, edit = json.loads(entry)
                if owner == source:
                    self._stamps.setdefault(str(scope), {})[str(part)] = int(edit)

    def entries(self) -> dict[str, bytes]:
        """The stamps, as entries of the store."""
        entries = {}
        for scope, stamps in self._stamps.items():
            for part, edit in stamps.items():
                identity = blake2b(json.dumps([self._source, scope, part]).encode(), digest_size=8).hexdigest()
                entries[PREFIX + identity] = json.dumps([self._source, scope, part, edit]).encode()
        return entries

    def follow(
        self,
        listed: Sequence[VIP],
        unread: Collection[VIPKey],
        is_refused: Callable[[VIP], bool],
        *,
        awaits_removals: bool = False,
    ) -> Pieces[tuple[Sequence[VIP], list[Claim]]]:
        """Return the VIPs to describe, and the claims from before the restart to publish as they are.

        Args:
            listed: The source's VIPs.
            unread: Those whose claims the caller keeps, because their descriptions are invalid.
            is_refused: Whether the policy refuses a VIP, or all its backends.
            awaits_removals: Whether the present edit goes on in the next call.
        """
        if listed is self._listed and not self._stamps and not self._added:
            return listed, []
        before, stamped = self._served, self._stamps
        self._stamps, self.kept = {}, []
        now: dict[VIPKey, VIP] = {}
        for vip in listed:
            now[vip.key] = yield from self._with_kept_backends(before.get(vip.key, vip), vip, stamped, is_refused)
            yield
        self._without_check = {key: claim for key, claim in self._without_check.items() if key not in now}
        vips, stamps = list(now.values()), stamped.get(_VIPS, {})
        # An invalid description is no edit. So such a VIP is still listed, unless it was a kept one.
        for key in unread:
            if key in before and (str(key) not in stamps or is_refused(before[key])):
                now[key] = before[key]
        kept: list[tuple[VIP, list[VIP]]] = []
        if before.keys() - now.keys():
            kept = yield from self._follow(_VIPS, _by_key(before.values()), _by_key(now.values()), stamps, is_refused)
        claims = []
        for vip, mistakes in kept:
            now[vip.key] = self._with_check(vip, mistakes)
            if vip.key in self._without_check:
                claims.append(self._without_check[vip.key])
            else:
                vips.append(now[vip.key])
        for key in (*unread, *(vip.key for vip, _ in kept)):  # their backends cannot have been edited
            if str(key) in stamped:
                self._stamps[str(key)] = stamped[str(key)]
        self._added = (yield from self._added_so_far(before, listed)) if awaits_removals and before else {}
        self._listed, self._served = listed, now
        return vips, claims

    def _added_so_far(self, before: Mapping[VIPKey, VIP], listed: Iterable[VIP]) -> Pieces[dict[str, set[str]]]:
        """Apply rule 5."""
        added: dict[str, set[str]] = {}
        for vip in listed:
            yield
            scope, old = str(vip.key), before.get(vip.key)
            if old is None or scope in self._added.get(_VIPS, ()):
                added.setdefault(_VIPS, set()).add(scope)
            if old is None:
                continue
            if old is not vip or scope in self._added:
                older = {_name(backend, old) for backend in old.backends}.difference(self._added.get(scope, ()))
                added[scope] = {_name(backend, vip) for backend in vip.backends} - older
        return added

    def _with_kept_backends(
        self, old: VIP, new: VIP, stamped: Mapping[str, _Stamps], is_refused: Callable[[VIP], bool]
    ) -> Pieces[VIP]:
        if old is new:
            return new
        stamps = stamped.get(str(new.key), {})
        before, now = ({_name(backend, vip): backend for backend in vip.backends} for vip in (old, new))
        kept = yield from self._follow(
            str(new.key), before, now, stamps, lambda backend: is_refused(new.with_backends([backend]))
        )
        if not kept:
            return new
        backends = {backend.key: backend for backend in new.backends} | {backend.key: backend for backend, _ in kept}
        vip = new.with_backends(backends.values())
        return old if vip == old else vip  # the same object, so that its entries and checks are not built again

    def _follow[PartT: (VIP, Backend)](
        self,
        scope: str,
        before: Mapping[str, PartT],
        now: Mapping[str, PartT],
        stamps: _Stamps,
        refuses: Callable[[PartT], bool],
    ) -> Pieces[list[tuple[PartT, list[PartT]]]]:
        """Apply the rules to one scope, and record its stamps. Return each kept part with the refused parts of its edit."""
        gone = [name for name in before if name not in now]
        if not gone:
            return []
        added = self._added.get(scope, ())
        suspects = [name for name in now if name in stamps or name in added or name not in before]
        refused = yield from _refused(suspects, now, refuses)
        if not refused:
            return []
        was_refused = set((yield from _refused(gone, before, refuses)))
        working = [name for name in gone if name not in was_refused]
        edits = _edits(refused, working, stamps)
        mistakes: dict[int, list[str]] = {}
        for name in refused:
            mistakes.setdefault(edits[name], []).append(name)
        kept = [name for name in working if edits[name] in mistakes]
        if in_effect := {edits[name] for name in kept}:
            self._stamps[scope] = {name: edit for name, edit in edits.items() if edit in in_effect}
        self.kept += [Kept(self._source, name, mistakes[edits[name]][0]) for name in kept]
        parts = {edit: [now[name] for name in names] for edit, names in mistakes.items()}
        return [(before[name], parts[edits[name]]) for name in kept]

    def _with_check(self, vip: VIP, mistakes: Iterable[VIP]) -> VIP:
        """Give a VIP from before the restart its check again, if the mistyped description has the same one."""
        claim = self._without_check.get(vip.key)
        if claim is None:
            return vip
        checks = {
            mistake.settings.check
            for mistake in mistakes
            if mistake.settings.check and Claim(mistake).check_text == claim.check_text
        }
        if len(checks) != 1:  # several differ in their secrets, which must not go to the wrong backends
            return vip
        del self._without_check[vip.key]
        return replace(vip, settings=replace(vip.settings, check=checks.pop()))


def _refused[PartT: (VIP, Backend)](
    names: Iterable[str], parts: Mapping[str, PartT], refuses: Callable[[PartT], bool]
) -> Pieces[list[str]]:
    refused = []
    for name in names:
        if refuses(parts[name]):
            refused.append(name)
        yield
    return refused


def _edits(refused: Collection[str], removed: Collection[str], stamps: _Stamps) -> _Stamps:
    """The edit that each of these parts belongs to. Those without a stamp belong to the present one."""
    present = max(stamps.values(), default=0) + 1
    edits = {name: stamps.get(name, present) for name in (*refused, *removed)}
    if all(name in stamps for name in refused):
        return edits
    retyped = {edit for name, edit in stamps.items() if name not in edits}  # rule 2
    return {name: present if edit in retyped else edit for name, edit in edits.items()}


def _by_key(vips: Iterable[VIP]) -> dict[str, VIP]:
    return {str(vip.key): vip for vip in vips}


def _name(backend: Backend, vip: VIP) -> str:
    """It has both addresses of the backend, because the policy judges both."""
    local = "" if backend.local is None else f" (local {backend.local})"
    return f"backend {backend.key}{local} of {vip.key}"
