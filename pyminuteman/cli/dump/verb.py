"""``minuteman dump``: collects diagnostics in one archive."""

import io
import json
import os
import socket
import tarfile
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from pyminuteman.cli import exit_codes, version_text
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.config_options import CONFIG
from pyminuteman.cli.daemon_api import socket_option
from pyminuteman.cli.doctor.config import host_check_options, options_of, read, unless_missing
from pyminuteman.cli.dump.collector import Part, PartResult, collect
from pyminuteman.cli.dump.parts import API_GATE, api_parts, findings, host_parts
from pyminuteman.cli.options import PATH, Number, Seconds
from pyminuteman.cli.terminal import err, out
from pyminuteman.config.settings import Configuration
from pyminuteman.errors import ConfigurationError
from pyminuteman.host.announcing.announcements import DEVICE

_MODE: Final = 0o600
_STATE: Final = Path("/var/lib/minuteman")
_OVERRIDES: Final = {"device": "device", "api_socket": "path"}
"""Doctor options that this command line can override, with their parameter names here."""


@click.command("dump")
@click.option(
    "--output",
    "target",
    type=PATH,
    metavar="FILE.tar.gz",
    help="The archive to create, which must not exist yet. The default is minuteman-dump-HOST-TIME.tar.gz.",
)
@click.option(
    "--connections",
    type=Number(0, 10_000_000),
    default=10_000,
    show_default=True,
    metavar="N",
    help="Maximum number of kernel connections to include.",
)
@click.option(
    "--timeout",
    type=Seconds(0.1, 600),
    default=10.0,
    show_default=True,
    metavar="SECONDS",
    help="The timeout for collecting each part. The doctor part always gets at least 30 seconds.",
)
@click.option(
    "--device", default=DEVICE, show_default=True, metavar="NAME", help="The network device that holds the VIP addresses."
)
@click.option(
    "--log",
    type=PATH,
    metavar="FILE",
    help="The daemon's log file, if it does not log to the journal.",
)
@click.option(
    "--config",
    "configured",
    type=PATH,
    default=CONFIG,
    show_default=True,
    metavar="FILE",
    help="The daemon's configuration file, which doctor's checks use.",
)
@socket_option
@pass_application
def dump_command(
    application: Application,
    *,
    target: Path | None,
    connections: int,
    timeout: float,
    device: str,
    log: Path | None,
    configured: Path,
    path: Path,
) -> int:
    """Collect the status of the daemon, the kernel and the host in one archive.

    It has the daemon's API responses, events, metrics and log, the IPVS table and connections, the host's packet filter,
    addresses, routes, settings and versions, and doctor's findings. Each part is limited to 16 MiB.

    The archive contains no secrets, but it does contain your network's addresses and names, so only its owner can read it. If
    the daemon is not running or you are not root, the command collects what it can. MANIFEST.json in the archive marks each
    part as ok, absent or failed.

    The exit code is 4 if a part failed. A part that does not exist on this host is not a failure.
    """
    now = datetime.now(UTC)
    directory = f"minuteman-dump-{_safe(socket.gethostname())}-{now:%Y%m%dT%H%M%SZ}"
    target = target or Path(f"{directory}.tar.gz")
    config_path = unless_missing(configured) if _is_default("configured") else configured
    config = read(config_path, {})
    options: dict[str, Any] = {"device": device, "api_socket": path, "state_directory": _STATE}
    if isinstance(config, Configuration):
        given = {name for name, parameter in _OVERRIDES.items() if not _is_default(parameter)}
        options |= {name: value for name, value in options_of(config).items() if name not in given}
    doctor = partial(findings, config_path, config, host_check_options(options))
    host = host_parts(application, device=options["device"], doctor=doctor, log=log, connections=connections, seconds=timeout)
    rows: list[dict[str, Any]] = []
    skipped: set[str] = set()
    with _create(target) as file, tarfile.open(fileobj=file, mode="w:gz") as archive:
        for part in _collect_all([*api_parts(path, timeout), *host]):
            if part.state == "ok":
                _add(archive, f"{directory}/{part.name}", part.content, now)
            if part.is_skipped:
                skipped.add(part.name)
            rows.append(part.plain())
        _add(archive, f"{directory}/MANIFEST.json", _manifest(rows, now), now)
    return _report(rows, skipped, target)


def _is_default(parameter: str) -> bool:
    return click.get_current_context().get_parameter_source(parameter) is ParameterSource.DEFAULT


def _safe(name: str) -> str:
    return "".join(c if c.isascii() and (c.isalnum() or c in "-.") else "_" for c in name) or "host"


def _create(target: Path) -> io.BufferedWriter:
    try:
        return os.fdopen(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, _MODE), "wb")
    except OSError as error:
        raise ConfigurationError(str(target), "", f"cannot be written: {error.strerror}; name another with --output") from error


def _collect_all(parts: list[Part]) -> Iterator[PartResult]:
    """Collect each part, skipping the rest of the API if the daemon does not answer."""
    api_error = ""
    for part in parts:
        if api_error and part.name.startswith("api/"):
            yield PartResult(part.name, "failed", f"not asked for: {api_error}", is_skipped=True)
            continue
        result = collect(part)
        if part.name == API_GATE and result.state != "ok":
            api_error = result.reason
            err(f"without the daemon's part: {api_error}")
        yield result


def _add(archive: tarfile.TarFile, name: str, content: bytes, now: datetime) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mtime, entry.mode = len(content), int(now.timestamp()), _MODE
    archive.addfile(entry, io.BytesIO(content))


def _manifest(rows: list[dict[str, Any]], now: datetime) -> bytes:
    api_error = next((row["reason"] for row in rows if row["name"] == API_GATE and row["state"] != "ok"), "")
    plain = {
        "version": 1,
        "software": version_text(),
        "host": socket.gethostname(),
        "made_at": now.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
        "daemon": {"answers": not api_error, "reason": api_error},
        "parts": rows,
    }
    return (json.dumps(plain, indent=2) + "\n").encode()


def _report(rows: list[dict[str, Any]], skipped: set[str], target: Path) -> int:
    """Print a summary to stderr and the path to stdout; return the exit code."""
    failed = [row for row in rows if row["state"] == "failed"]
    err(f"{row['name']}: {row['reason']}" for row in failed if row["name"] not in skipped)
    err(f"cut: {row['name']}" for row in rows if row["truncated"])
    absent = sum(row["state"] == "absent" for row in rows)
    err(f"{len(rows) - len(failed) - absent} of {len(rows)} parts; {len(failed)} failed, {absent} are not on this host")
    out(str(target))
    return exit_codes.PARTIAL if failed else exit_codes.OK
