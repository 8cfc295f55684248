"""Options of every verb that reads the daemon's configuration."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from pyminuteman._util.urls import quotable
from pyminuteman.cli.options import PATH
from pyminuteman.errors import ConfigurationError

if TYPE_CHECKING:
    from pyminuteman.config.settings import Configuration

CONFIG: Final = Path("/etc/minuteman/config.toml")

_NO_FILE: Final = """there is no such file. Run 'minuteman init' to write one, or name another with --config. \
This is a minimal configuration ('man minuteman.toml' lists all keys):

  [cluster]
  contacts = ["10.0.0.1", "10.0.0.2"]        # some of the nodes
  key_file = "/etc/minuteman/cluster.key"    # the same on all nodes: minuteman keys generate --output FILE

  [[source]]
  name = "files"
  place = "file:/etc/minuteman/vips.d\""""

config_file = click.option(
    "--config",
    "path",
    type=PATH,
    default=CONFIG,
    show_default=True,
    metavar="FILE",
    help="The daemon's configuration file. The conf.d directory beside it and the MINUTEMAN_* environment variables are "
    "read too.",
)


def _pairs(_context: click.Context, _parameter: click.Parameter, texts: tuple[str, ...]) -> dict[str, str]:
    pairs: dict[str, str] = {}
    for text in texts:
        key, equals, value = text.partition("=")
        if not equals or "." not in key:
            raise click.BadParameter(f"{quotable(text, may_be_vip=False)!r} is not SECTION.KEY=VALUE, as in node.name=web1")
        pairs[key] = value
    return pairs


def settings[Verb: Callable[..., Any]](verb: Verb) -> Verb:
    """Add ``--set``, passed as ``overrides`` for :func:`pyminuteman.config.load.load_config`."""
    option = click.option(
        "--set",
        "overrides",
        multiple=True,
        callback=_pairs,
        metavar="SECTION.KEY=VALUE",
        help="Override a setting, as in node.name=web1; repeatable.",
    )
    return option(verb)


def load(path: Path, overrides: dict[str, str]) -> Configuration:
    """The daemon's configuration.

    Raises:
        ConfigurationError: It is invalid. For a missing file, the message shows a minimal example.
    """
    from pyminuteman.config.load import load_config  # noqa: PLC0415 - not for --help

    try:
        return load_config(path, environment=os.environ, overrides=overrides)
    except ConfigurationError as error:
        if isinstance(error.__cause__, FileNotFoundError) and error.path == str(path):
            raise ConfigurationError(path, "", _NO_FILE) from error.__cause__
        raise
