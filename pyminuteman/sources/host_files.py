"""Keeps a source that operators do not write from naming a program or a file of this host in a check. Pure."""

from collections.abc import Iterable
from dataclasses import replace

from pyminuteman.sources.base import SourceProblem, SourceState
from pyminuteman.vips.check_document import host_file_in
from pyminuteman.vips.model import VIP


def without_host_files(state: SourceState, previous: Iterable[VIP]) -> SourceState:
    """Refuse such checks as an invalid tag is refused: a known VIP keeps its last check, and a new one is unknown."""
    refused = {vip.key: what for vip in state.vips if (what := _host_file_of(vip))}
    if not refused and not any(map(_host_file_of, (*state.rivals, *state.own_ports))):
        return state
    before = {vip.key: vip.settings.check for vip in previous if vip.key in refused and not _host_file_of(vip)}
    vips = []
    for vip in state.vips:
        if vip.key not in refused:
            vips.append(vip)
        elif vip.key in before:
            vips.append(replace(vip, settings=replace(vip.settings, check=before[vip.key])))
    problems = [
        SourceProblem(
            str(key), f"a check from this source cannot name {what}. Put it into [source.health] of the configuration"
        )
        for key, what in refused.items()
    ]
    return replace(
        state,
        vips=tuple(vips),
        problems=tuple(sorted([*state.problems, *problems])),
        unknown=state.unknown | (refused.keys() - before.keys()),
        rivals=tuple(vip for vip in state.rivals if not _host_file_of(vip)),
        own_ports=tuple(vip for vip in state.own_ports if not _host_file_of(vip)),
    )


def _host_file_of(vip: VIP) -> str:
    check = vip.settings.check
    return "" if check is None else host_file_in(dict(check.given()))
