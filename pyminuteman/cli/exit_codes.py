"""Exit codes. Pure.

Codes below 64 are our own; the others follow ``sysexits.h`` and the shells.
"""

from typing import Final

from pyminuteman.api.client_errors import DaemonForbidden, DaemonUnreachable
from pyminuteman.errors import ConfigurationError, MinutemanError
from pyminuteman.ipvs import (
    ApplyError,
    InvalidDestinationError,
    InvalidServiceError,
    IPVSUnavailableError,
    NotConverged,
    NotPermitted,
    Unsupported,
)

OK: Final = 0
FAILED: Final = 1
USAGE: Final = 2
CHANGES: Final = 3
PARTIAL: Final = 4
TIME_UP: Final = 5
LEFT: Final = 6
"""Only for ``minuteman run``: the node has left the cluster and must not be restarted."""
UNAVAILABLE: Final = 69
NOT_PERMITTED: Final = 77
CONFIGURATION: Final = 78
INTERRUPTED: Final = 130
BROKEN_PIPE: Final = 141

HELP: Final = """\b
Exit codes:
  0    done, or nothing to do
  1    something else failed
  2    wrong usage, or not confirmed
  3    there is something to do: ipvs plan; doctor, when --fix would do it
  4    partly failed; the rest is done
  5    drain: the time is up, with connections left or cut, or no passed check
  6    run: this node has left the cluster for good
  69   no daemon answers; or the kernel lacks IPVS or a requested feature
  77   not permitted: run it as root, or as a member of the group minuteman
  78   a file, key or address is invalid; nothing was changed
  130  interrupted
  141  broken pipe
"""


class Refused(MinutemanError):
    """The user declined, or there was no terminal to ask on. What was asked about was not done."""


class NeedsRoot(MinutemanError):
    """The command would change files that this user may not change. Nothing was changed."""


class Stopped(MinutemanError):
    """The command cannot proceed in the current state."""


def code_for(error: BaseException) -> int:
    """The exit code for an error."""
    table: list[tuple[tuple[type[BaseException], ...], int]] = [
        ((Refused,), USAGE),
        ((ApplyError, NotConverged), PARTIAL),
        ((NotPermitted, DaemonForbidden, NeedsRoot), NOT_PERMITTED),
        ((IPVSUnavailableError, Unsupported, DaemonUnreachable), UNAVAILABLE),
        ((ConfigurationError, InvalidServiceError, InvalidDestinationError), CONFIGURATION),
    ]
    return next((code for kinds, code in table if isinstance(error, kinds)), FAILED)
