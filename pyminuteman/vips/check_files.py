"""Looks on this host for the files that a health check names."""

from __future__ import annotations

import os
from pathlib import Path

from pyminuteman.vips.health_check import HealthCheck, InvalidHealthCheck


def require_files(check: HealthCheck) -> None:
    """Raise InvalidHealthCheck if the check's program or CA file is of no use here."""
    for program in check.command[:1]:
        if not (os.path.isfile(program) and os.access(program, os.X_OK)):  # noqa: PTH113 - Path.is_file may raise
            hint = '; arguments go into a list, as in { kind = "exec", command = ["/bin/program", "{address}"] }'
            raise InvalidHealthCheck("command", f"{program!r} is not an executable program" + hint * (" " in program))
    if check.ca_file:
        from pyminuteman.tls import verifying_context  # noqa: PLC0415 - ssl is slow to import

        try:
            if not Path(check.ca_file).is_file():
                raise InvalidHealthCheck("ca_file", f"{check.ca_file!r} is not a file")
            verifying_context(check.ca_file)
        except OSError as error:
            raise InvalidHealthCheck("ca_file", f"{check.ca_file!r} cannot be loaded: {error.strerror}") from None
