"""The status summary: the problems in a few words each, with their age and what they affect. Pure.

Drains and backends of weight 0 are not problems, but a VIP left without a usable backend is always named, even if that is on
purpose. A node reports ``unknown`` while it is isolated, and after a start until it knows its members and what its checks say.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from pyminuteman.api import schema
from pyminuteman.controller.status.snapshot import Observation, rfc3339
from pyminuteman.membership import MemberStatus
from pyminuteman.views.problems.cluster import troubled_members
from pyminuteman.views.problems.vips import idle_vips, shortage, shown_name, troubled_vips
from pyminuteman.views.since import Since, backend_since, member_since
from pyminuteman.vips.choosing.containers import with_containers
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.naming.names import vip_name
from pyminuteman.vips.resolution import Reason, Resolution
from pyminuteman.vips.table.failures import count_working, failing

_MAX_FINDINGS: Final = 5
"""Findings listed per kind; the rest are counted."""
_MAX_NAMED: Final = 3
"""Nodes or VIPs that the web page's banner names. About so many fit on one line."""
_WORDS: Final = {"out": "down"}
_SHORTENED: Final = frozenset({"member", "backends", "failed_open"})
"""Kinds of problems that get a few words and a link here, in place of their whole text."""


def summary_view(observation: Observation, state: str, problems: Sequence[schema.Problem]) -> schema.Summary:
    """Summarise a node, given the state and problems from its status."""
    members = _nodes(observation)
    troubled = troubled_vips(observation)
    vips, vip_states = _vips(observation, troubled[:_MAX_FINDINGS]), [state for state, _, _ in troubled]
    others = [_problem(observation, problem) for problem in problems if problem.kind not in _SHORTENED]
    idle = idle_vips(observation)
    empty = _truncate([_vip(observation, "empty", resolution) for resolution in idle[:_MAX_FINDINGS]], "empty VIP", len(idle))
    findings = [*_truncate(members, "node"), *_truncate(vips, "VIP", len(troubled)), *_truncate(others, "problem"), *empty]
    down = vip_states.count("out")
    brief = [
        *(counts_if_many([member.state for member in members], "node") or members),
        # VIPs that are down are counted apart, so that a few of them keep their names among many that are degraded.
        *(counts_if_many(vip_states[:down], "VIP") or vips[:down]),
        *(counts_if_many(vip_states[down:], "VIP") or _vips(observation, troubled[down:])),
        *_truncate(others, "problem"),
        *(counts_if_many(["empty"] * len(idle), "VIP") or empty),
    ]
    if "out" in vip_states or any(problem.kind == "sync_failed" for problem in problems):
        verdict = "bad"
    elif not vips and (state == "waiting" or observation.isolation or observation.unmet):
        verdict = "unknown"
    elif _lacks_holder(observation, problems):
        verdict = "bad"
    elif findings:
        verdict = "degraded"
    else:
        verdict = "unknown" if observation.undecided else "good"
    text = "; ".join(finding.text for finding in findings)
    if verdict == "good":
        nodes = 1 + sum(member.status is not MemberStatus.LEFT for member in observation.members.values())
        text = f"All is well: {_counted(len(observation.desired.resolutions), 'VIP')}, {_counted(nodes, 'node')}"
    return schema.Summary(verdict, text or _why_starting(observation), findings, _drained(observation), brief)


def _why_starting(observation: Observation) -> str:
    if observation.undecided:
        return f"Starting: waiting for the first health checks of {_counted(observation.undecided, 'backend')}"
    return "Starting: the kernel's table is not up to date yet"


def counts_if_many(states: Sequence[str], noun: str) -> list[schema.Finding]:
    """A finding such as "4 nodes down" for each state, or none if the nodes or VIPs are few enough to be named."""
    if len(states) <= _MAX_NAMED:
        return []
    return [
        schema.Finding(state, f"{_counted(count, noun)} {_WORDS.get(state, state)}", None, None, None)
        for state, count in Counter(states).items()
    ]


def _lacks_holder(observation: Observation, problems: Sequence[schema.Problem]) -> bool:
    """Whether a VIP is out for outside clients, because no node holds its floating address."""
    if not any(problem.kind == "floating" for problem in problems):  # during a move, there is no holder for a moment
        return False
    unheld = {floating.address for floating in observation.floating if floating.holder is None}
    services = (service for resolution in observation.desired.resolutions.values() for service, _ in resolution.services)
    return any(service.key.address in unheld for service in services)


def _counted(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def _truncate(findings: Sequence[schema.Finding], noun: str, total: int = 0) -> list[schema.Finding]:
    more = max(total, len(findings)) - _MAX_FINDINGS
    rest = [schema.Finding("more", f"{more:,} more {noun}{'' if more == 1 else 's'}", None, None, None)] if more > 0 else []
    return [*findings[:_MAX_FINDINGS], *rest]


def _problem(observation: Observation, problem: schema.Problem) -> schema.Finding:
    if problem.kind == "starting":
        return _finding("unheard", problem.text, None)
    if problem.kind != "isolated":
        return schema.Finding("problem", problem.text, None, None, None)
    unheard = [member for member in observation.members.values() if member.status is MemberStatus.UNHEARD]
    return _finding("unheard", problem.text, _earliest([member_since(observation, member) for member in unheard]))


def _finding(state: str, text: str, since: Since | None, *, node: str | None = None, vip: str | None = None) -> schema.Finding:
    if since is None:
        return schema.Finding(state, text, None, node, vip)
    return schema.Finding(state, text, rfc3339(since.at), node, vip, since.at_least)


def _earliest(times: Sequence[Since]) -> Since | None:
    return Since(min(times).at, any(since.at_least for since in times)) if times else None


def _nodes(observation: Observation) -> list[schema.Finding]:
    """Findings for nodes that are not alive."""
    names = observation.names()
    findings = []
    for member in troubled_members(observation):
        name, state = names(member.record.id), member.status.value
        findings.append(_finding(state, f"{name} {state}", member_since(observation, member), node=name))
    return findings


def _vips(observation: Observation, troubled: Sequence[tuple[str, VIPKey, Resolution]]) -> list[schema.Finding]:
    return [_vip(observation, state, resolution) for state, _, resolution in troubled]


def _vip(observation: Observation, state: str, resolution: Resolution) -> schema.Finding:
    vip = resolution.vip
    text = f"{shown_name(vip)}{shortage(resolution)}{_drained_among_failed(resolution)}"
    return _finding(state, text, _since(observation, resolution), vip=str(vip.key))


def _drained_among_failed(resolution: Resolution) -> str:
    """For a VIP that refuses its clients, an undrain may be the quickest repair."""
    if len(resolution.exclusions) < len(resolution.vip.backends):
        return ""
    drained = sum(exclusion.reason is Reason.DRAINED for exclusion in resolution.exclusions)
    failed = len(failing(resolution))
    return f" ({failed} failed, {drained} drained)" if failed and drained else ""


def _since(observation: Observation, resolution: Resolution) -> Since | None:
    """When the first of a VIP's failing backends failed; for a VIP that is down, the last."""
    vip, reasons, hosts = resolution.vip, failing(resolution), observation.nodes_by_address()
    found = (
        backend_since(observation, vip.key, backend.key, reasons[backend.key], host=hosts.get(backend.agent))
        for backend in vip.backends
        if backend.key in reasons
    )
    times = [since for since in found if since is not None]
    return _earliest(times) if count_working(resolution) else max(times, default=None)


def _drained(observation: Observation) -> list[schema.Finding]:
    names = observation.names()
    nodes = [(names(node), "", names(node), None, drain) for node, drain in observation.node_drains.items()]
    backends = [
        (
            with_containers(backend),
            "" if vip is None else f" of {vip_name(vip) or vip}",
            None,
            None if vip is None else str(vip),
            drain,
        )
        for (vip, backend), drain in observation.backend_drains.items()
    ]
    findings = [
        schema.Finding(
            "drained",
            f"{name}{where} drained by {drain.author}" + (f": {drain.reason}" if drain.reason else ""),
            rfc3339(drain.at),
            node,
            vip,
        )
        for name, where, node, vip, drain in (*nodes, *backends)
    ]
    return _truncate(findings, "drain")
