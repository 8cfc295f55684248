"""Looks on this host for the files that a health check names."""

import os
import pwd
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from stat import S_ISREG
from typing import Final

from pyminuteman._system.paths import is_missing
from pyminuteman._util.urls import hide_arguments
from pyminuteman.extras import MissingExtra, check_extra
from pyminuteman.vips.health_check import HealthCheck, InvalidHealthCheck

SERVICE_USER: Final = "minuteman"
"""The user of the shipped systemd unit."""


def require_files(check: HealthCheck) -> None:
    """Raise InvalidHealthCheck if the check's program or one of its files is of no use here, or its extra is missing."""
    if check.kind in {"grpc", "grpcs"}:
        _require_extra(check)
    for program in check.command[:1]:
        if not (Path(program).is_file() and os.access(program, os.X_OK)):
            shown = hide_arguments(program)
            if obstacle := _obstacle(program, os.X_OK, os.getuid(), [os.getgid(), *os.getgroups()]):
                reason = f"{shown!r} is not an executable program for the user {_user_name(os.getuid())}: {obstacle}"
                raise InvalidHealthCheck("command", reason)
            hint = '; arguments go into a list, as in { kind = "exec", command = ["/bin/program", "{address}"] }'
            if " " in program:
                raise InvalidHealthCheck("command", f"{shown!r} is not an executable program{hint}")
            raise InvalidHealthCheck("command", f"{shown!r} is not an executable program")
    if check.ca_file:
        from pyminuteman._system.tls import verifying_context  # noqa: PLC0415 - ssl is slow to import

        try:
            if is_missing(path := Path(check.ca_file)) or not S_ISREG(path.stat().st_mode):
                raise InvalidHealthCheck("ca_file", f"{check.ca_file!r} is not a file")
            verifying_context(check.ca_file)
        except OSError as error:
            raise InvalidHealthCheck("ca_file", f"{check.ca_file!r} cannot be loaded: {error.strerror}") from None
    if check.cert_file:
        _require_certificate(check)


def _require_extra(check: HealthCheck) -> None:
    try:
        check_extra("grpc")
    except MissingExtra as error:
        raise InvalidHealthCheck("kind", f"{check.kind!r} cannot be used, because {error}") from None


def _require_certificate(check: HealthCheck) -> None:
    import ssl  # noqa: PLC0415 - it is slow to import

    from pyminuteman._system.tls import load_certificate  # noqa: PLC0415

    for key, file in ("cert_file", check.cert_file), ("key_file", check.key_file):
        if file and not Path(file).is_file():
            raise InvalidHealthCheck(key, f"{file!r} is not a file")
    try:
        load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), check.cert_file, check.key_file)
    except OSError as error:
        reason = f"{check.cert_file!r} cannot be loaded with its key, which must fit it and have no password: {error.strerror}"
        raise InvalidHealthCheck("cert_file", reason) from None


def closed_to_service(checks: Iterable[HealthCheck | None], files: Iterable[str] = ()) -> Iterator[str]:
    """Warnings about files that the service's user cannot use, even if the caller can. Access control lists are not read.

    ``files`` are those that it must read besides the files of the checks.
    """
    try:
        user = pwd.getpwnam(SERVICE_USER)
    except KeyError:  # the daemon then runs as whoever starts it
        return
    groups = os.getgrouplist(user.pw_name, user.pw_gid)
    needs = [(file, "read", os.R_OK) for file in files]
    for check in dict.fromkeys(filter(None, checks)):
        needs.append(("".join(check.command[:1]), "run", os.X_OK))
        needs += [(file, "read", os.R_OK) for file in (check.ca_file, check.cert_file, check.key_file)]
    for file, verb, right in needs:
        if file and (obstacle := _obstacle(file, right, user.pw_uid, groups)):
            yield f"the service runs as the user {user.pw_name}, who cannot {verb} {file!r}: {obstacle}"


def _obstacle(file: str, right: int, uid: int, groups: list[int]) -> str:
    """Describe the file, or the directory above it, whose mode keeps a user out. The rules are those of path_resolution(7)."""
    if not uid:  # root needs no permission of its own
        return ""
    path = Path(os.path.realpath(file))
    with suppress(OSError):  # a missing file has another message
        for part in (*reversed(path.parents), path):
            found = part.stat()
            if found.st_uid == uid:
                granted = found.st_mode >> 6
            elif found.st_gid in groups:
                granted = found.st_mode >> 3
            else:
                granted = found.st_mode
            if not granted & (right if part == path else os.X_OK):
                return f"{part} belongs to {_user_name(found.st_uid)} and has mode {found.st_mode & 0o7777:04o}"
    return ""


def _user_name(uid: int) -> str:
    with suppress(KeyError):
        return pwd.getpwuid(uid).pw_name
    return str(uid)
