"""The parts of a dump: the daemon's API, the kernel, /proc, external programs and doctor's findings."""

import json
import os
import platform
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, Final

from pyminuteman.api.client import DaemonClient
from pyminuteman.cli import version_text
from pyminuteman.cli.application import Application
from pyminuteman.cli.doctor.config import check_configuration
from pyminuteman.cli.dump.collector import Absent, Part, limited
from pyminuteman.config.settings import Configuration
from pyminuteman.doctor import diagnosis
from pyminuteman.doctor.diagnosis import HostCheckOptions
from pyminuteman.errors import ConfigurationError, MinutemanError
from pyminuteman.host.tools import find, run

PROC: Final = Path("/proc")
API_GATE: Final = "api/status.json"
"""If this part fails, the other API parts are skipped."""
_API: Final = {
    "members": "/v1/members",
    "topology": "/v1/topology",
    "backends": "/v1/backends",
    "statistics": "/v1/statistics",
    "vips": "/v1/vips",
    "config": "/v1/config",
}
_PROGRAMS: Final[dict[str, Sequence[str]]] = {
    "rules/nft.txt": ("nft", "-a", "list", "ruleset"),
    "rules/iptables.txt": ("iptables-save", "-c"),
    "rules/ip6tables.txt": ("ip6tables-save", "-c"),
    "rules/iptables_legacy.txt": ("iptables-legacy-save", "-c"),
    "rules/ip6tables_legacy.txt": ("ip6tables-legacy-save", "-c"),
    "rules/ipset.txt": ("ipset", "list", "-terse"),
    "logs/journal.txt": (
        "journalctl",
        "-u",
        "minuteman",
        "-u",
        "minuteman@*",
        "-n",
        "5000",
        "-o",
        "short-iso",
        "--no-pager",
        "-q",
    ),
    "network/addresses.txt": ("ip", "-d", "-s", "address", "show"),
    "network/rules.txt": ("ip", "rule", "show"),
    "network/rules6.txt": ("ip", "-6", "rule", "show"),
    "network/neighbours.txt": ("ip", "-s", "neighbour", "show"),
}
_PACKAGES: Final = (
    "pyminuteman",
    "click",
    "rich",
    "trio",
    "cffi",
    "starlette",
    "h11",
    "msgpack",
    "httpx2",
    "dnspython",
)
_MAX_READ_BYTES: Final = 1 << 20


def api_parts(path: Path, seconds: float) -> Iterator[Part]:
    """The parts from the daemon's API, :data:`API_GATE` first."""

    def fetch(route: str, query: dict[str, str] | None = None) -> str:
        with DaemonClient(path, timeout_seconds=seconds) as client:
            return json.dumps(client.get(route, query), indent=2) + "\n"

    def metrics() -> str:
        with DaemonClient(path, timeout_seconds=seconds) as client:
            return client.text("/metrics")

    yield Part(API_GATE, lambda: fetch("/v1/status"), seconds)
    for name, route in _API.items():
        yield Part(f"api/{name}.json", partial(fetch, route), seconds)
    yield Part("api/events.json", lambda: fetch("/v1/events", {"format": "json", "since": "0"}), seconds)
    yield Part("api/metrics.txt", metrics, seconds)


def host_parts(
    application: Application, *, device: str, doctor: Callable[[], str], log: Path | None, connections: int, seconds: float
) -> Iterator[Part]:
    """The parts that need no daemon, each with a deadline of ``seconds``.

    ``device`` holds the VIP addresses, ``doctor`` returns :func:`findings`, and ``connections`` limits the connection lines.
    """
    yield Part("versions.json", _versions, seconds)
    yield Part("ipvs/rules.txt", lambda: _rules(application), seconds)
    yield Part("ipvs/statistics.json", lambda: _statistics(application), seconds)
    for name in ("ip_vs", "ip_vs_app", "ip_vs_stats", "ip_vs_stats_percpu"):
        yield Part(f"ipvs/proc/{name}.txt", partial(_lines, PROC / "net" / name, 100_000), seconds)
    for name in ("ip_vs_conn", "ip_vs_conn_sync"):
        yield Part(f"ipvs/proc/{name}.txt", partial(_lines, PROC / "net" / name, connections), seconds)
    yield Part("sysctl/ipvs.txt", partial(_settings, "net/ipv4/vs", "*"), seconds)
    yield Part("sysctl/conntrack.txt", partial(_settings, "net/netfilter", "nf_conntrack_*"), seconds)
    yield Part("sysctl/ipv4.txt", partial(_settings, "net/ipv4", "ip_*"), seconds)
    for name in ("modules", "meminfo", "loadavg", "uptime", "net/softnet_stat", "net/netstat", "net/snmp", "net/sockstat"):
        yield Part(f"host/{name.replace('/', '_')}.txt", partial(_lines, PROC / name, 10_000), seconds)
    if log is not None:
        yield Part("logs/file.txt", lambda: _tail(log), seconds)
    own = {
        "network/device.txt": ("ip", "-d", "-s", "address", "show", "dev", device),
        "network/device_routes.txt": ("ip", "route", "show", "table", "local", "dev", device),
        "network/device_routes6.txt": ("ip", "-6", "route", "show", "table", "local", "dev", device),
        "network/routes.txt": ("ip", "route", "show", "table", "main"),
    }
    for file, command in (own | _PROGRAMS).items():
        yield Part(file, partial(_program, command), seconds)
    yield Part("doctor.json", doctor, max(seconds, 30.0))


def _lines(path: Path, max_lines: int) -> str:
    with path.open(encoding="utf-8", errors="replace") as lines:
        return "".join(limited(lines, max_lines))


def _tail(path: Path) -> str:
    with path.open("rb") as file:
        left_out = max(0, file.seek(0, os.SEEK_END) - _MAX_READ_BYTES)
        file.seek(left_out)
        text = file.read(_MAX_READ_BYTES).decode("utf-8", "replace")
    return f"# without its first {left_out} bytes\n{text}" if left_out else text


def _settings(directory: str, pattern: str) -> str:
    """Format settings like ``sysctl``; an unreadable one becomes a comment with the error."""
    paths = sorted(path for path in (PROC / "sys" / directory).glob(pattern) if path.is_file())
    if not paths:
        raise Absent(f"there is no {PROC / 'sys' / directory / pattern}")
    lines = []
    for path in paths:
        name = f"{directory}/{path.name}".replace("/", ".")
        try:
            with path.open(encoding="utf-8", errors="replace") as file:
                lines.append(f"{name} = {' '.join(file.read(_MAX_READ_BYTES).split())}\n")
        except OSError as error:
            lines.append(f"# {name}: {error.strerror}\n")
    return "".join(lines)


def _program(command: Sequence[str]) -> str:
    if find(command[0]) is None:
        raise Absent(f"there is no {command[0]} on this machine")
    answer = run(command)
    if not answer.ok:
        if "does not exist" in answer.error or "Cannot find device" in answer.error:
            raise Absent(answer.error)
        raise MinutemanError(f"{' '.join(command)} ended with {answer.code}: {answer.error}")
    return answer.output


def _rules(application: Application) -> str:
    with application.table() as table:
        return table.export()


def _statistics(application: Application) -> str:
    from pyminuteman.cli.ipvs.list import plain_information, plain_listing  # noqa: PLC0415 - an import error fails only this part

    with application.table() as table:
        statistics, information = table.statistics(), table.information()
    kernel = plain_information(information)
    return json.dumps({"version": 1, "kernel": kernel, "service": list(plain_listing(statistics.values()))}, indent=1) + "\n"


def findings(path: Path | None, config: Configuration | ConfigurationError | None, options: HostCheckOptions) -> str:
    """Doctor's findings on the configuration and the host, as JSON."""
    results = [*check_configuration(path, config), *diagnosis.examine(options)]
    return json.dumps({"version": 1, "findings": [finding.plain() for finding in results]}, indent=2) + "\n"


def _versions() -> str:
    system = os.uname()
    plain: dict[str, Any] = {
        "version": 1,
        "software": version_text(),
        "python": sys.version,
        "kernel": {"release": system.release, "version": system.version, "machine": system.machine, "host": system.nodename},
        "uid": os.geteuid(),
        "packages": {name: release for name in _PACKAGES if (release := _package(name))},
        "programs": {name: run((name, option)).output.strip() for name, option in _VERSION_FLAGS.items() if find(name)},
    }
    try:
        plain["system"] = platform.freedesktop_os_release().get("PRETTY_NAME", "")
    except OSError as error:
        plain["system"] = f"not known: {error}"
    return json.dumps(plain, indent=2) + "\n"


_VERSION_FLAGS: Final = {"nft": "--version", "iptables": "--version", "ip": "-Version", "ipset": "--version"}


def _package(name: str) -> str:
    try:
        return version(name)
    except PackageNotFoundError:
        return ""
