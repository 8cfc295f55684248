"""Gets a command's exit status inside a program that collects its own children.

If the program ignores SIGCHLD or waits for any child, our own wait fails with ECHILD (wait(2)), which ``subprocess`` reports as
status 0. The program cannot collect a grandchild, so a shell runs the command and reports its status. The shell does not
interpret the command's words. It reports 126 or 127 if the command cannot be started, and 128 plus the signal's number if it
was killed.
"""

from collections.abc import Sequence
from typing import Final

_MARK: Final = "minuteman-exit-status="


def reporting(command: Sequence[str], *, merge_stderr: bool = False) -> list[str]:
    """A command that runs ``command``, and then writes its status to stderr.

    With ``merge_stderr``, its own stderr goes to stdout.
    """
    redirection = " 2>&1" if merge_stderr else ""
    return ["/bin/sh", "-c", f'"$@"{redirection}; echo "{_MARK}$?" >&2', "sh", *command]


def split_report(stderr: bytes) -> tuple[bytes, int | None]:
    """What stderr holds before the report, and the status. That is None if the shell itself was killed."""
    before, mark, status = stderr.rpartition(_MARK.encode())
    if mark and status.strip().isdigit():
        return before, int(status)
    return stderr, None
