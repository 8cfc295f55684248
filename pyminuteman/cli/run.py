"""``minuteman run``: the daemon."""

from __future__ import annotations

import os
import resource
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from pyminuteman.cli import exit_codes
from pyminuteman.cli.config_options import config_file, load, settings
from pyminuteman.cli.options import examples
from pyminuteman.daemon.imports import load_parts, loading, same_release
from pyminuteman.errors import MinutemanError
from pyminuteman.extras import MissingExtra, check_extra

if TYPE_CHECKING:
    from pyminuteman.config.settings import Configuration

_HELP: Final = f"""{examples("minuteman run --config /etc/minuteman/config.toml --set node.name=web1")}
\b
Signals:
  TERM, INT   exit; the other nodes keep this node's VIPs and backends.
              A second signal exits at once
  PWR         exit because the host shuts down; its backends are taken out
  USR2        leave the cluster for good and exit, as 'minuteman leave' does
  HUP         reload the configuration; if it is invalid, nothing changes
  USR1        log the state
"""


@click.command("run", epilog=_HELP)
@config_file
@settings
@click.option("--user", metavar="NAME[:GROUP]", help="Run as this user, and keep only the capabilities that the daemon needs.")
def run_command(path: Path, overrides: dict[str, str], user: str | None) -> int:
    """Run the daemon. It balances VIPs on this host, and publishes this host's VIPs and backends to the cluster.

    Use 'minuteman check-config' to check the configuration, and 'minuteman doctor' to check the host. A second daemon in the
    same network namespace waits up to ten seconds for the first to end.
    """
    with same_release():
        with loading():
            daemon = _prepare(path, overrides, user)
        return exit_codes.CONFIGURATION if daemon is None else daemon()


def _prepare(path: Path, overrides: dict[str, str], user: str | None) -> Callable[[], int] | None:
    """Load the configuration and its code, and drop the rights. Return what runs the daemon, or None if it cannot run here."""
    # Slow imports that --help does not need.
    from pyminuteman.config.description import describe  # noqa: PLC0415
    from pyminuteman.config.load import all_remarks, load_config  # noqa: PLC0415
    from pyminuteman.daemon.heap import keep_heap_dense  # noqa: PLC0415
    from pyminuteman.daemon.logs import log_remarks, start_log  # noqa: PLC0415

    def load_again() -> Configuration:
        return load_config(path, environment=os.environ, overrides=overrides)

    config = load(path, overrides)
    start_log(config.log)
    log_remarks(all_remarks(config))
    keep_heap_dense()

    # Import the daemon only now, so that configuration errors appear quickly.
    import trio  # noqa: PLC0415

    from pyminuteman._util.nurseries import bare_errors  # noqa: PLC0415

    try:
        check_extra("daemon")
    except MissingExtra as error:
        raise MinutemanError(str(error)) from error
    from pyminuteman.daemon.app import run  # noqa: PLC0415
    from pyminuteman.daemon.container import is_provided_for  # noqa: PLC0415
    from pyminuteman.daemon.privileges import User, drop  # noqa: PLC0415
    from pyminuteman.daemon.rights import rights_of  # noqa: PLC0415
    from pyminuteman.daemon.starting import make_socket_directory  # noqa: PLC0415
    from pyminuteman.membership.driver.priority import allow_realtime  # noqa: PLC0415

    if not is_provided_for(config, os.environ):
        return None
    owner = None if user is None else User.named(user)
    load_parts(config)
    make_socket_directory(config.api, owner)
    if owner is not None:
        if config.node.realtime:
            allow_realtime()
        drop(rights_of(config), owner)
    # Shells allow 1,024 files, for the sake of programs that use select(2).
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    sys.setswitchinterval(0.001)  # a busy thread then delays each outgoing datagram by 1 ms instead of 5

    def daemon() -> int:
        with bare_errors():
            has_left = trio.run(run, config, load_again, describe)
        return exit_codes.LEFT if has_left else exit_codes.OK

    return daemon
