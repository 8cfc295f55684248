"""Text and JSON output for VIPs. Pure."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from pyminuteman._util.strings import abbreviate
from pyminuteman.addresses import format_endpoint
from pyminuteman.cli.kernel_table.desired import to_plain
from pyminuteman.controller.kernel.held_back import describe_loss
from pyminuteman.ipvs import Destination, Scope, Service
from pyminuteman.ipvs.planning.shrinkage import Shrinkage
from pyminuteman.ipvs.schedulers import SCHEDULERS
from pyminuteman.sources.base import BackendName, SourceProblem
from pyminuteman.sources.document import plain_vip
from pyminuteman.vips.model import VIPKey, VIPName
from pyminuteman.vips.policy import forbidden_kind
from pyminuteman.vips.ports import ftp_warning, overlaps
from pyminuteman.vips.resolution import Reason, Resolution
from pyminuteman.vips.settings import settings_text
from pyminuteman.vips.table.desired import DesiredState


def remarks(state: DesiredState) -> list[str]:
    """Warnings about the desired state, a line each. Exclusions that a source requested are omitted."""
    lines = [str(conflict) for conflict in state.conflicts]
    lines += [f"{name} has no address: {reason}" for name, reason in state.unaddressed.items()]
    lines += [
        str(exclusion)
        for exclusion in state.exclusions
        if exclusion.reason not in {Reason.SOURCE, Reason.HALTED, Reason.BACKUP, Reason.FAR, Reason.UNCHECKED}
    ]
    lines += [str(failure) for failure in state.failed_open]
    lines += [resolution.why_without_ops for resolution in state.resolutions.values() if resolution.why_without_ops]
    vips = [resolution.vip for resolution in state.resolutions.values()]
    lines += [*filter(None, map(ftp_warning, vips)), *map(str, overlaps(vips))]
    return [*lines, *_local_only_warnings(state), *scheduler_warnings(state)]


def without_effect(state: DesiredState, *, is_watching: bool) -> list[str]:
    """A line for each setting that ``vips apply`` cannot follow."""
    users: dict[str, list[VIPKey]] = {}
    for key, resolution in state.resolutions.items():
        settings = resolution.vip.settings
        if settings.prefer not in {"", "host"}:
            users.setdefault("prefer names a node tag, which only the daemon has", []).append(key)
        if not is_watching and (settings.slow_start_seconds or (settings.check is not None and settings.check.kind)):
            users.setdefault("check and slow_start need --watch or the daemon", []).append(key)
    return [f"warning: {abbreviate(keys)}: {reason}" for reason, keys in users.items()]


def scheduler_warnings(state: DesiredState) -> list[str]:
    """A line for each scheduler that Linux does not have. It is no error, because a host may have a module of that name."""
    users: dict[str, list[VIPKey]] = {}
    for key, resolution in state.resolutions.items():
        if resolution.vip.settings.scheduler not in SCHEDULERS:
            users.setdefault(resolution.vip.settings.scheduler, []).append(key)
    return [
        f"warning: {abbreviate(keys)}: the scheduler {name!r} is unknown, and works only on hosts with a module ip_vs_{name}; "
        f"Linux has {', '.join(SCHEDULERS)}"
        for name, keys in users.items()
    ]


def _local_only_warnings(state: DesiredState) -> Iterator[str]:
    """Backends that work here, and that the daemon would refuse."""
    for resolution in state.resolutions.values():
        for backend in resolution.vip.backends:
            if kind := forbidden_kind(backend.address):
                where = f"{resolution.vip.key}: backend {backend.key} ({kind})"
                yield f"{where} works only on this host, so the daemon refuses it: use the host's own address"


def in_scope(state: DesiredState, scope: Scope | None) -> tuple[Mapping[Service, tuple[Destination, ...]], list[str]]:
    """The desired services that are in scope (None: all are), and a line for each that is not."""
    if scope is None:
        return state.services, []
    outside = [service.key for service in state.services if service.key not in scope]
    inside = {service: rows for service, rows in state.services.items() if service.key in scope} if outside else state.services
    return inside, [f"left out: {key} is not in scope ({scope})" for key in outside]


def held_back(loss: Shrinkage, max_percent: float) -> list[str]:
    """Describe a loss that exceeds the limit."""
    lines = [f"  {key}: {count} fewer" for key, count in loss.losses[:20]]
    if len(loss.losses) > len(lines):
        lines.append(f"  and {len(loss.losses) - len(lines)} services more")
    return [describe_loss(loss, max_percent), *lines]


def format_vips(state: DesiredState, host_names: Iterable[BackendName] = ()) -> Iterator[str]:
    """Yield a line for each VIP with its settings, followed by its backends."""
    names = {(named.vip, backend): named.name for named in host_names for backend in named.backends}
    for resolution in state.resolutions.values():
        vip = resolution.vip
        yield f"{_title(resolution)}  {settings_text(vip.settings)}"
        notes = {exclusion.backend: str(exclusion.reason) for exclusion in resolution.exclusions}
        for backend in vip.backends:
            note = "  ".join(filter(None, (names.get((vip.key, backend.key)), notes.get(backend.key))))
            yield f"  -> {backend.key!s:28} {backend.weight:<6}{' ' if note else ''}{note}".rstrip()
        if not vip.backends:
            yield "  (no backends)"
        yield from (f"  {failure}" for failure in resolution.failed_open)


def _title(resolution: Resolution) -> str:
    """``tcp://198.18.0.1:80``, plus the addresses of a named VIP."""
    places = [format_endpoint(service.key.address, service.key.port) for service, _ in resolution.services]
    if not isinstance(resolution.vip.key.host, VIPName):
        return str(resolution.vip.key)
    return f"{resolution.vip.key} at {', '.join(places) or 'no address'}"


def plain_state(state: DesiredState, problems: Mapping[str, tuple[SourceProblem, ...]]) -> dict[str, Any]:
    """The ``-o json`` output: VIPs in document form, their services, and warnings. ``problems`` is keyed by source name."""
    return {
        "version": 1,
        "vip": [plain_vip(resolution.vip) for resolution in state.resolutions.values()],
        "service": list(to_plain(state.services.items())),
        "name": [{"name": name, "addresses": list(record.addresses)} for name, record in state.names.items()],
        "excluded": [
            {
                "vip": str(exclusion.vip),
                "backend": str(exclusion.backend),
                "held": exclusion.held,
                "reason": exclusion.reason.name.lower(),
                "detail": exclusion.detail,
            }
            for exclusion in state.exclusions
        ],
        "failed_open": [
            {"vip": str(failure.vip), "service": str(failure.service), "reason": failure.reason.name.lower()}
            for failure in state.failed_open
        ],
        "conflict": [str(conflict) for conflict in state.conflicts],
        "problem": [
            {"source": source, "where": problem.where, "reason": problem.reason}
            for source, skipped in problems.items()
            for problem in skipped
        ],
    }
