"""What set-up finds out about this machine, and what it changes there. It never replaces a file."""

import grp
import os
import pwd
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyminuteman._system.whole_file import write_whole
from pyminuteman.cli.exit_codes import Stopped
from pyminuteman.host import tools
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter import firewall
from pyminuteman.vips.check_files import SERVICE_USER

ENGINE_SOCKET: Final = Path("/var/run/docker.sock")
DROP_INS: Final = Path("/etc/systemd/system/minuteman.service.d")
IPTABLES_LOCK: Final = Path("/etc/tmpfiles.d/minuteman-iptables.conf")
RESOLVED_DROP_IN: Final = DROP_INS / "resolved.conf"
SYSCTLS: Final = Path("/etc/sysctl.d")
_HIDDEN: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108 - they are only compared
"""What the unit's ProtectHome and PrivateTmp hide from the daemon (systemd.exec(5))."""
_SYSTEMCTL_SECONDS: Final = 120.0
"""Longer than the unit's TimeoutStartSec."""


def is_container() -> bool:
    """Whether this runs in the daemon's image, which sets the variable."""
    return os.environ.get("MINUTEMAN_CONTAINER", "") not in {"", "0"}


def has_systemd() -> bool:
    """The test of sd_booted(3)."""
    return Path("/run/systemd/system").is_dir()


def has_resolved() -> bool:
    """Whether systemd-resolved runs: it keeps this socket open."""
    return Path("/run/systemd/resolve/io.systemd.Resolve").is_socket()


def resolved_servers(*device: str) -> list[str] | None:
    """The servers that systemd-resolved has, in all or for one device, without those of ``FallbackDNS=``.

    None if it does not say.
    """
    answer = tools.run(["resolvectl", "dns", *device])
    # Lines such as "Global: 10.0.0.53" and "Link 2 (eth0):".
    return re.sub(r"(?m)^(Global|Link .*\)):", "", answer.output).split() if answer.ok else None


def why_resolved_is_left_alone() -> str | None:
    """The reason why a link with our server would do harm or have no effect. None if it works."""
    if not has_resolved():
        return "systemd-resolved does not run here"
    if not (
        _has_line("/etc/resolv.conf", r"nameserver\s+127\.0\.0\.53\b")
        or _has_line("/etc/nsswitch.conf", r"hosts:.*\bresolve\b")
    ):
        return "they do not ask systemd-resolved (see /etc/resolv.conf)"
    servers = resolved_servers()
    if servers is None:
        return "'resolvectl dns' fails"
    if not servers:  # resolved.conf(5): FallbackDNS= is used only "if no other DNS server information is known"
        return (
            "systemd-resolved has only its fallback servers, and would stop using them. "
            "Set DNS= in resolved.conf, and run this again"
        )
    return None


def files_that_switch_off(sysctl: str, *, after: Path) -> list[Path]:
    """The operator's files that set a sysctl to 0, and are read later than the given one at boot (sysctl.d(5))."""
    later = [path for path in sorted(after.parent.glob("*.conf")) if path.name > after.name]
    # 99-sysctl.conf is usually a link to sysctl.conf, which sysctl(8) reads last.
    paths = dict.fromkeys(Path(os.path.realpath(path)) for path in (*later, after.parent.with_name("sysctl.conf")))
    name = sysctl.replace(".", "[./]")
    return [path for path in paths if _has_line(path, rf"-?{name}\s*=\s*0\s*$")]


def _has_line(path: Path | str, pattern: str) -> bool:
    with suppress(OSError):
        return re.search(rf"(?m)^\s*{pattern}", Path(path).read_text(encoding="utf-8", errors="replace")) is not None
    return False


def engine_group() -> str:
    """The group that may use Docker's socket; empty if only root may."""
    group = ENGINE_SOCKET.stat().st_gid
    with suppress(KeyError):
        return grp.getgrgid(group).gr_name if group else ""
    return str(group)


def has_only_legacy_iptables() -> bool:
    """Whether the daemon will use iptables-legacy, which needs more rights than nftables."""
    try:
        if firewall.choose("auto").name == "nft":
            return False
    except HostSetupError:  # no tool works, and the daemon's status will say so
        return False
    # If nft is here and was passed over, the kernel lacks parts of nftables, and then iptables-nft fails too.
    return tools.find("nft") is not None or firewall.takes_raw_sockets("iptables")


def create(path: Path, text: str) -> bool:
    """Write a file that everybody may read, unless it exists. Return whether it was written."""
    if os.path.lexists(path):
        return False
    make_directory(path.parent)
    write_whole(path, text.encode(), overwrite=False, hand_over=lambda descriptor, _: os.fchmod(descriptor, 0o644))
    return True


def make_directory(path: Path) -> None:
    """The daemon's user must be able to read it, whatever root's umask is."""
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir()
        path.chmod(0o755)


def make_state_directory(path: Path) -> None:
    """Create it as systemd would at the daemon's first start, unless it exists."""
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir(mode=0o700)
        give_to_daemon(path)


def give_to_daemon(path: Path) -> None:
    """Make the daemon's user the owner. Without that user, the daemon runs as whoever runs us."""
    with suppress(KeyError):
        user = pwd.getpwnam(SERVICE_USER)
        if not os.geteuid() and path.lstat().st_uid != user.pw_uid:
            os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=False)


def systemd(*command: str) -> None:
    """Run one of systemd's tools.

    Raises:
        Stopped: It failed.
    """
    try:
        done = subprocess.run(  # noqa: S603 - arguments of our own
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=_SYSTEMCTL_SECONDS
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Stopped(f"'{' '.join(command)}' failed: {error}") from None
    if done.returncode:
        raise Stopped(f"'{' '.join(command)}' failed: {done.stderr.strip()}\n{_advice_on_failure()}")


def is_service_up() -> bool:
    """Whether the unit runs, and starts at every boot."""
    return all(tools.run(["systemctl", question, "minuteman"]).ok for question in ("is-enabled", "is-active"))


def _advice_on_failure() -> str:
    advice = (
        "See 'journalctl -u minuteman', and then run this command again. The unit comes with the Debian package; "
        "without it, start the daemon with 'minuteman run'"
    )
    for path in (Path(name).resolve() for name in (sys.base_prefix, sys.prefix)):
        if any(map(path.is_relative_to, _HIDDEN)):
            return (
                f"{advice}.\nThis command's Python is in {path}, and the service cannot see home or temporary directories. "
                "Install it again in /opt/minuteman, with a Python from /usr or /opt. "
                "uv puts one there with: uv python install --install-dir /opt/python 3.14"
            )
    return advice
