"""Reads sources once and applies the policy to their VIPs, without starting a node."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

import trio

from pyminuteman._system.paths import is_missing
from pyminuteman.config.checks import UNREAD, Remark
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.claims.own import claim_entries, claims_of
from pyminuteman.controller.claims.room import reserve_of
from pyminuteman.controller.options import SourceConfig
from pyminuteman.node.parts import composition as make
from pyminuteman.sources.backend_rows import other_family
from pyminuteman.sources.base import Source, SourceState, awaits_lookups
from pyminuteman.sources.file import FileSource, paths_read
from pyminuteman.sources.host_names.this_host import introduce
from pyminuteman.views.problems.vips import ADD_NETWORK, explain_refusal
from pyminuteman.views.problems.wording import LISTED_MAX
from pyminuteman.vips.check_files import closed_to_service
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP
from pyminuteman.vips.policy import Networks, RefusalReason
from pyminuteman.vips.ports import ftp_warning, overlaps
from pyminuteman.vips.weights import weights_warning

_READ_SECONDS: Final = 120.0
"""The largest files take a minute on a busy host."""
_LOOKUP_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.3
"""A little more than a state waits for its host names."""


def rehearse(config: Configuration, kinds: Collection[str], hosts: Collection[str] = ()) -> tuple[list[Remark], list[Remark]]:
    """The mistakes in a node's sources of these kinds, and warnings about them. It blocks.

    ``hosts`` are the addresses of all nodes.
    """
    mistakes: list[Remark] = []
    warnings: list[Remark] = []
    entries, claims = 0, list[Claim]()
    for index, source in enumerate(config.sources):
        if source.kind not in kinds:
            continue
        key, reader = f"source[{index}]", make.reader_of(source)
        state = _read(config, reader)
        if state is None:
            (warnings if _may_come_later(reader) else mistakes).append(Remark(key, _unread(reader)))
            continue
        entries += _count_entries(config, source, state)
        claims += _claims(config, source, state.vips)
        mistakes += _remarks(key, _mistakes(config, source, state, hosts))
        warnings += _remarks(key, _warnings(state, paths_read(reader) if isinstance(reader, FileSource) else ()), "warnings")
    return [*mistakes, *_remarks("source", _contested(config, claims, hosts))], [*warnings, *_beyond_cap(config, entries)]


def rehearse_draft(config: Configuration, draft: Path, hosts: Collection[str] = ()) -> tuple[list[Remark], list[Remark]]:
    """Like :func:`rehearse`, for a file that is not in place yet.

    It counts as a part of the file source in whose directory it lies, or else of the first one.
    """
    sources = [source for source in config.sources if source.kind == "file"]
    if not sources:
        return [Remark("draft", 'no source reads VIP files; add a [[source]] with place = "file:/etc/minuteman/vips.d"')], []
    reader = FileSource(draft)
    state = _read(config, reader)
    if state is None:
        return [Remark("draft", _unread(reader))], []
    source = next((source for source in sources if _reads(source, reader.path.parent)), sources[0])
    warnings = _remarks("draft", _warnings(state, ()), "warnings") + _beyond_cap(config, _count_entries(config, source, state))
    return _remarks("draft", _mistakes(config, source, state, hosts)), warnings


def _reads(source: SourceConfig, directory: Path) -> bool:
    reader = make.reader_of(source)
    return isinstance(reader, FileSource) and reader.path == directory


def _read(config: Configuration, reader: Source) -> SourceState | None:
    node = config.node
    introduce(reader, lambda: ((node.advertise or node.bind).address, *node.addresses), node.name)
    return trio.run(_first_state, reader)


def _may_come_later(reader: Source) -> bool:
    """The files may be installed later, or be on the host that the configuration is meant for."""
    if not isinstance(reader, FileSource):
        return True  # nothing tells why another kind has no state
    return is_missing(reader.path)


def _count_entries(config: Configuration, source: SourceConfig, state: SourceState) -> int:
    if source.publish == "none":
        return 0
    own = {(config.node.advertise or config.node.bind).address, *config.node.addresses}
    claims = claims_of(
        source.name, state.vips, node="", own_addresses=own, publish=source.publish, vouch=False, standing=lambda _: ()
    )
    return len(claim_entries(claims).entries)


def _beyond_cap(config: Configuration, entries: int) -> list[Remark]:
    limits = config.store.limits
    cap, name = min((limits.own_keys_max, "own_keys_max"), (limits.entries_max, "entries_max"))
    if entries < cap - reserve_of(cap):
        return []
    text = (
        f"the VIP files need {entries:,} entries of the store, and this cap of {cap:,} leaves little or no room. "
        "Some VIPs or backends may be left out, so raise it on all nodes"
    )
    return [Remark(f"store.limits.{name}", text)]


def _unread(reader: Source) -> str:
    return f"{UNREAD}: {reader.status.reason or 'no answer in time'}"


def _claims(config: Configuration, source: SourceConfig, vips: Sequence[VIP]) -> Iterable[Claim]:
    vouch = make.vouch_of(config, source)
    return claims_of(source.name, vips, node="", own_addresses=(), publish="all", vouch=vouch, standing=lambda _: ())


def _mistakes(config: Configuration, source: SourceConfig, state: SourceState, hosts: Collection[str]) -> list[str]:
    policy = make.policy_of(config)
    # The names may resolve only on the host that the files are meant for. The VIP's own address can be judged anyway.
    unresolved = [VIP(key) for key in dict.fromkeys(name.vip for name in state.host_names) if key in state.unknown]
    vips = [*state.vips, *unresolved]
    judgement = policy.judge(_claims(config, source, vips), hosts)
    accepted = [claim.vip for claim in judgement.accepted]
    return [
        *(str(problem) for problem in state.problems if problem.kind == "invalid"),
        *_of_other_family(vips),
        *map(explain_refusal, judgement.refusals),
        *_unmanaged(config, accepted),
        *_forbidden_checks(accepted, policy.guarded_ports, hosts),
        *map(str, overlaps(vips)),
    ]


def _contested(config: Configuration, claims: Sequence[Claim], hosts: Collection[str]) -> list[str]:
    """What one source would lose to another."""
    if len({claim.source for claim in claims}) <= 1:
        return []
    refusals = make.policy_of(config).judge(claims, hosts).refusals
    return [explain_refusal(refusal) for refusal in refusals if refusal.reason is RefusalReason.QUARANTINED]


def _unmanaged(config: Configuration, vips: Iterable[VIP]) -> Iterator[str]:
    known = Networks(*config.ipvs.networks, *config.ipvs.exclude)  # what is excluded is left out on purpose
    for vip in vips:
        if isinstance(vip.key.host, str) and vip.key.host not in known:
            yield f"the policy allows {vip.key}, but this host does not serve that. {ADD_NETWORK}"


def _forbidden_checks(vips: Iterable[VIP], guarded_ports: Collection[int], hosts: Collection[str]) -> Iterator[str]:
    for vip in vips:
        check = vip.settings.check
        if check is None or check.port not in guarded_ports:
            continue
        for backend in vip.backends:
            if backend.local is not None:
                continue  # the port is one inside its container
            if backend.address in hosts or backend.address == backend.agent:
                yield (
                    f"backend {backend.key} of {vip.key} cannot be checked, because {check.port} is a guarded port of its "
                    "host. Check another port, or take this one out of policy.guarded_ports"
                )


def _of_other_family(vips: Iterable[VIP]) -> Iterator[str]:
    for vip in vips:
        for backend in vip.backends:
            if isinstance(vip.key.host, str) and (":" in backend.address) != (":" in vip.key.host):
                yield other_family(vip.key, backend.address)


def _warnings(state: SourceState, files: Iterable[str]) -> list[str]:
    ignored = [str(problem) for problem in state.problems if problem.kind != "invalid"]
    ignored += filter(None, map(ftp_warning, state.vips))
    ignored += filter(None, map(weights_warning, state.vips))
    return [*ignored, *closed_to_service((vip.settings.check for vip in state.vips), files), *map(str, state.warnings)]


def _remarks(key: str, texts: list[str], rest: str = "VIPs or backends would be left out") -> list[Remark]:
    if len(texts) > LISTED_MAX:
        texts = [*texts[:LISTED_MAX], f"{len(texts) - LISTED_MAX:,} more {rest}"]
    return [Remark(key, text) for text in texts]


async def _first_state(source: Source) -> SourceState | None:
    state = None
    with trio.move_on_after(_READ_SECONDS) as scope:
        async with source.states() as states:
            while state is None or awaits_lookups(state):
                has_failed = bool(source.status.failures)  # a source that fails in part has a state too
                with trio.move_on_after(_POLL_SECONDS):
                    state = await anext(states)
                    scope.deadline = min(scope.deadline, trio.current_time() + _LOOKUP_SECONDS)
                if has_failed and state is None:
                    break
    return state
