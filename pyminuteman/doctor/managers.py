"""Detects other software that manages IPVS tables: two managers of one table undo each other."""

import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from pyminuteman.host.findings import Finding, Severity

MANAGERS: Final[Mapping[str, str]] = {
    "keepalived": "stop it, or take virtual_server blocks out of its configuration (VRRP alone does no harm)",
    "kube-proxy": (
        "its iptables mode does no harm. In its IPVS mode, it deletes the VIPs unless its ipvs.excludeCIDRs covers them. "
        "In its nftables mode, it empties IPVS whenever it starts, which breaks open connections"
    ),
    "kube-router": "run it with --run-service-proxy=false; ipvs.exclude does not protect the VIPs from it",
    "ldirectord": "stop it: systemctl disable --now ldirectord",
    "dockerd": "in swarm mode it has IPVS tables in namespaces of its own, which are not touched",
    "beam.smp": "it runs dcos-net and minuteman: stop them, as the migration guide describes",
}
"""Advice by process name."""
_HARMLESS: Final = {"dockerd"}
_WHY: Final = "two programs that manage one IPVS table keep undoing each other's changes, and connections break each time"
_RESTORES: Final = re.compile(r"^\s*AUTO\s*=\s*[\"']?true", re.MULTILINE | re.IGNORECASE)
_PROCESSES_MAX: Final = 100_000


def check_managers(root: Path = Path("/")) -> Iterable[Finding]:
    """Check for running managers and ipvsadm's boot script. ``root`` locates ``proc`` and ``etc``, for tests."""
    managers = sorted(_running(root / "proc") & MANAGERS.keys())
    for name in managers:
        severity = Severity.INFO if name in _HARMLESS else Severity.WARNING
        yield Finding(f"managers.{name}", severity, f"{name} runs on this machine", _WHY, MANAGERS[name])
    rules = root / "etc/ipvsadm.rules"
    if rules.exists() and _RESTORES.search(_text(root / "etc/default/ipvsadm")):
        fix = 'set AUTO="false" in /etc/default/ipvsadm; its rules can be taken over: --source ipvsadm:/etc/ipvsadm.rules'
        what = "/etc/ipvsadm.rules is loaded at each boot (AUTO in /etc/default/ipvsadm)"
        yield Finding("managers.ipvsadm", Severity.WARNING, what, _WHY, fix)
        managers.append("ipvsadm")
    if not set(managers) - _HARMLESS:
        yield Finding("managers", Severity.OK, "no other manager of IPVS tables was found", _WHY)


def _running(proc: Path) -> set[str]:
    names: set[str] = set()
    try:
        with os.scandir(proc) as entries:
            pids = [entry.name for entry in entries if entry.name.isdigit()][:_PROCESSES_MAX]
    except OSError:
        return names
    for pid in pids:
        if name := _text(proc / pid / "comm").strip():
            names.add(name)
    return names


def _text(path: Path) -> str:
    try:
        with path.open(encoding="utf-8", errors="replace") as file:
            return file.read(65536)
    except OSError:
        return ""
