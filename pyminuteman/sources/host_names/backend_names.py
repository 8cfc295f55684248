"""Turns the host names of a file's backends into addresses, given the answers of the resolver. Pure.

1. Each address of the VIP's family becomes a backend. A VIP with a name has both families.
2. If two entries lead to one backend, the one with the address counts, and else the first.
3. This host's own name gives the node's address: see :mod:`pyminuteman.sources.host_names.own_name`.
4. A name without an address gives no backend, and is reported. If its VIP has no other backend, the VIP stays as it was.
5. An edit that removes backends from a VIP waits for the first lookups of that VIP's new names, which may be the same servers.
6. A VIP that would refuse clients until a name's new address is checked keeps the previous ones as backups: see
   :mod:`pyminuteman.sources.host_names.name_moves`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from pyminuteman.sources.backend_rows import NamedBackend
from pyminuteman.sources.base import BackendName, SourceProblem, SourceState
from pyminuteman.sources.host_names.address_cache import Answer
from pyminuteman.sources.host_names.own_name import THIS_NODE
from pyminuteman.vips.model import VIP, VIPKey
from pyminuteman.vips.policy import forbidden_kind


class NamesOfVIP(NamedTuple):
    """The backends of one VIP that have host names, and the file that lists them."""

    where: str
    backends: tuple[NamedBackend, ...]
    is_paired: bool = False
    """Whether its entry also has a VIP of the other family, for which some of the names may be meant."""


class _Resolved(NamedTuple):
    vip: VIP
    names: list[BackendName]
    problems: list[SourceProblem]


class BackendNames:
    """Completes the states of one source. A VIP is built again only if its description or an answer has changed."""

    def __init__(self) -> None:
        self._known: dict[VIPKey, tuple[object, _Resolved]] = {}
        self._served: Sequence[VIP] = ()

    def resolve(
        self,
        state: SourceState,
        named: Mapping[VIPKey, NamesOfVIP],
        answer: Callable[[str], Answer],
        own: Sequence[str],
        left: Mapping[str, tuple[str, ...]] | None = None,
    ) -> SourceState:
        """Add the backends of the names to a state that lacks them.

        ``own`` has this host's addresses, the best first. ``left`` has the addresses that names have just left.
        """
        before, self._known = self._known, {}
        if not named:
            self._served = state.vips
            return state
        served = {vip.key: vip for vip in self._served}
        vips: list[VIP] = []
        unknown = set(state.unknown)
        names: list[BackendName] = []
        problems = set(state.problems)  # a name that many VIPs have is one problem
        for vip in state.vips:
            if vip.key not in named:
                vips.append(vip)
                continue
            inputs = vip, named[vip.key], [answer(backend.name) for backend in named[vip.key].backends], own
            known = before.get(vip.key)
            resolved = known[1] if known is not None and known[0] == inputs else _resolve(*inputs)
            self._known[vip.key] = inputs, resolved
            names += resolved.names
            problems.update(resolved.problems)
            chosen = _to_serve(resolved, served.get(vip.key))
            if chosen is None:
                unknown.add(vip.key)  # a node then keeps what it had before its restart, or what another host defines
            else:
                vips.append(chosen)
        self._served = tuple(vips)  # without former addresses, which must end even if the VIP stays as it was
        if left:
            vips = [_with_former(vip, named[vip.key], left, own) if vip.key in named else vip for vip in vips]
        return replace(
            state, vips=tuple(vips), problems=tuple(sorted(problems)), unknown=frozenset(unknown), host_names=tuple(names)
        )


def _to_serve(resolved: _Resolved, served: VIP | None) -> VIP | None:
    """Choose between a VIP's new backends and those that it has, by rules 4 and 5."""
    if not resolved.vip.backends:
        return served
    if served is None:
        return resolved.vip
    if not any(name.is_pending and not name.backends for name in resolved.names):
        return resolved.vip
    if {backend.key for backend in served.backends} <= {backend.key for backend in resolved.vip.backends}:
        return resolved.vip
    return served


def _with_former(vip: VIP, listed: NamesOfVIP, left: Mapping[str, tuple[str, ...]], own: Sequence[str]) -> VIP:
    """Apply rule 6."""
    if not vip.settings.refuses:
        return vip  # it uses an unchecked backend if it has no other
    if vip.settings.check is None or not vip.settings.check.kind:
        return vip  # only the VIP's own check makes all hosts wait, and so change over together
    if any(backend.backup for backend in vip.backends):
        return vip  # these take over, and a former address must not be used together with them
    backends = {backend.key: backend for backend in vip.backends}
    present = {backend.named_key for backend in vip.backends}
    for name, template in listed.backends:
        for address in _addresses(vip.key, Answer(left.get(name, ())), own):
            former = replace(template, address=address, name=name, backup=True)
            if former.named_key in present:  # otherwise the name has no new address here to wait for
                backends.setdefault(former.key, former)
    return vip if len(backends) == len(vip.backends) else vip.with_backends(backends.values())


def _resolve(vip: VIP, listed: NamesOfVIP, answers: Sequence[Answer], own: Sequence[str]) -> _Resolved:
    backends = {backend.key: backend for backend in vip.backends}
    names: list[BackendName] = []
    problems: list[SourceProblem] = []
    has_backends = bool(backends) or any(_addresses(vip.key, answer, own) for answer in answers)
    for (name, template), answer in zip(listed.backends, answers, strict=True):
        found = [replace(template, address=address, name=name) for address in _addresses(vip.key, answer, own)]
        for backend in found:
            backends.setdefault(backend.key, backend)
        names.append(BackendName(vip.key, name, tuple(backend.key for backend in found), answer.is_pending))
        if loopback := [backend.address for backend in found if forbidden_kind(backend.address) == "loopback"]:
            reason = (
                f"the host name {name} has the loopback address {loopback[0]}, which other hosts cannot reach. "
                "For this host, write its own name or its address; otherwise correct /etc/hosts or the name server"
            )
            problems.append(SourceProblem(listed.where, reason, kind="unresolved"))
        if answer.failure:
            trouble = f"cannot be looked up ({answer.failure})"
        elif listed.is_paired and has_backends:
            continue
        elif not found and not answer.is_pending:
            trouble = f"has no address that {vip.key} can use, only {answer.addresses[0]}"
        else:
            continue
        outcome = "it keeps its last addresses"
        if not found:
            outcome = "it gives no backend, and a VIP that has no other backend stays as it was"
        reason = f"the host name {name} {trouble}; {outcome}. Try 'getent ahosts {name}'"
        problems.append(SourceProblem(listed.where, reason, kind="unresolved"))
    return _Resolved(vip.with_backends(backends.values()), names, problems)


def _addresses(vip: VIPKey, answer: Answer, own: Sequence[str]) -> list[str]:
    if THIS_NODE in answer.addresses:
        return [address for address in _of_family(vip, own) if not forbidden_kind(address)][:1]
    return _of_family(vip, answer.addresses)


def _of_family(vip: VIPKey, addresses: Sequence[str]) -> list[str]:
    if not isinstance(vip.host, str):
        return list(addresses)
    return [address for address in addresses if (":" in address) == (":" in vip.host)]
