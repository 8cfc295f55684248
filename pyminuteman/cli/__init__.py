"""The ``minuteman`` command. Subcommands are imported on demand.

Importing this needs neither click nor rich; they come with the extra ``cli``, and :func:`main` says so when they are missing.
"""

import atexit
import gc
import os
import sys
from collections.abc import Sequence
from typing import Final

from pyminuteman import __version__
from pyminuteman.extras import MissingExtra, check_extra

__all__ = ["GROUPS", "main", "version_text"]

GROUPS: Final = {
    "status": ("pyminuteman.cli.status", "Show the daemon's state, its problems and its sources."),
    "backends": ("pyminuteman.cli.backends", "List the backends of VIPs, and show why any are out."),
    "vips": ("pyminuteman.cli.vips", "List the daemon's VIPs, or apply VIPs without a daemon."),
    "members": ("pyminuteman.cli.members.verbs", "List the nodes of the cluster, or forget a dead one."),
    "watch": ("pyminuteman.cli.watch", "Print events as they happen."),
    "drain": ("pyminuteman.cli.drain.verbs", "Stop sending new connections to a node or a backend."),
    "undrain": ("pyminuteman.cli.drain.verbs", "Undo a drain."),
    "weight": ("pyminuteman.cli.drain.verbs", "Override a backend's weight."),
    "confirm": ("pyminuteman.cli.confirm", "Apply changes that the daemon is holding back."),
    "run": ("pyminuteman.cli.run", "Run the daemon, which balances VIPs on this host."),
    "reload": ("pyminuteman.cli.reload", "Reload the daemon's configuration."),
    "leave": ("pyminuteman.cli.leave", "Remove this node from the cluster, and stop its daemon."),
    "ipvs": ("pyminuteman.cli.ipvs", "Inspect and change the kernel's IPVS table."),
    "trace": ("pyminuteman.cli.trace", "Connect to a VIP, and find where connections are lost."),
    "dump": ("pyminuteman.cli.dump.verb", "Collect diagnostics in one archive."),
    "init": ("pyminuteman.cli.setup.verbs", "Create a cluster on this host, and start its daemon."),
    "join": ("pyminuteman.cli.setup.verbs", "Join a cluster with its token, and start the daemon."),
    "token": ("pyminuteman.cli.setup.verbs", "Print the secret token that other hosts need to join."),
    "doctor": ("pyminuteman.cli.doctor.verb", "Check that this host is ready for VIPs, and repair it."),
    "check-config": ("pyminuteman.cli.check_config.verb", "Check the daemon's configuration."),
    "keys": ("pyminuteman.cli.keys", "Generate, inspect and rotate the cluster's keys."),
}
"""Each subcommand's module, and the help line shown without importing it.

The module defines ``group``, or a command such as ``check_config_command`` for ``check-config``. List new names in
:data:`SECTIONS` too. Commands that read the daemon's configuration take ``--config`` and ``--set`` from
:mod:`pyminuteman.cli.config_options`.
"""

SECTIONS: Final = {
    "Look at the cluster": ("status", "backends", "vips", "members", "watch"),
    "Change it": ("drain", "undrain", "weight", "confirm"),
    "This host": ("run", "reload", "leave", "ipvs", "trace", "dump"),
    "Set up": ("init", "join", "token", "doctor", "check-config", "keys"),
}
"""The sections of the help text."""


def version_text() -> str:
    """The name and version, as in ``minuteman 1.2.3``."""
    return f"minuteman {__version__}"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command with ``arguments`` (default ``sys.argv[1:]``) and return one of :mod:`~pyminuteman.cli.exit_codes`."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:  # closed by the parent; reopening also keeps our sockets off descriptor 1
            setattr(sys, name, open(os.devnull, mode, encoding="utf-8"))  # noqa: SIM115, PTH123 - for the whole process
    try:
        check_extra("cli")
    except MissingExtra as error:
        sys.stderr.write(f"minuteman: this install has only the library, and the commands need its extra 'cli'.\n{error}\n")
        return 1
    words = list(sys.argv[1:] if arguments is None else arguments)
    if words == ["--version"]:
        sys.stdout.write(f"{version_text()}\n")  # shells ask for it at every prompt: click would double the time
        return 0
    if arguments is None:  # the process is ours
        atexit.register(gc.freeze)  # Python's last collection, over all imported modules, is a sixth of a short command's time
    from pyminuteman.cli.root import root  # noqa: PLC0415 - needs click

    code = root.main(words, prog_name="minuteman", standalone_mode=False)
    return code if isinstance(code, int) else 0
