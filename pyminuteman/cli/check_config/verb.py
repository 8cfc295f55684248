"""``minuteman check-config``: checks the daemon's configuration."""

import json
from pathlib import Path

import click

from pyminuteman._system.fips import require_blake2
from pyminuteman._util.strings import counted
from pyminuteman.cli import exit_codes
from pyminuteman.cli.check_config.foresight import file_remarks, host_remarks
from pyminuteman.cli.check_config.start_files import start_mistakes, start_warnings
from pyminuteman.cli.config_options import config_file, load, settings
from pyminuteman.cli.options import examples, output
from pyminuteman.cli.terminal import clean, err, out
from pyminuteman.config.checks import UNREAD
from pyminuteman.config.description import describe
from pyminuteman.config.load import all_remarks


@click.command(
    "check-config", epilog=examples("minuteman check-config --config new.toml", "minuteman check-config --draft web.toml.new")
)
@config_file
@settings
@click.option(
    "--draft", type=click.Path(path_type=Path), metavar="FILE", help="Check this VIP file instead of those that are in place."
)
@output("text", "json")
def check_config_command(path: Path, overrides: dict[str, str], form: str, draft: Path | None = None) -> int:
    """Check the daemon's configuration.

    It also checks the VIP files, and exits with 78 if one cannot be read or has a mistake, such as an address that the policy
    refuses. The daemon starts despite that. The command warns about anything else that would not work on this host now, such as
    a missing directory, or more VIPs than the store has room for.
    It contacts no server, and only asks this host's daemon for the members.
    Keys, tokens and certificates must be valid, and secrets must not be readable by other users.

    With -o json, it prints the whole configuration, including defaults and without secrets.
    """
    require_blake2()
    config = load(path, overrides)
    mistakes, warnings = file_remarks(config, draft)
    obstacles = list(start_mistakes(config)) if draft is None else []
    remarks = (*all_remarks(config), *host_remarks(config), *start_warnings(config), *warnings, *mistakes, *obstacles)
    code = exit_codes.CONFIGURATION if mistakes or obstacles else exit_codes.OK
    if form == "json":
        plain = {"version": 1, "config": describe(config), "remarks": [remark._asdict() for remark in remarks]}
        out(json.dumps(plain, indent=2))
        return code
    err(f"{path}: {remark}" for remark in remarks)
    sources = ", ".join(source.name for source in config.sources) or "none"
    verdict = f"valid, with {counted(len(remarks), 'warning')}" if remarks else "all is well"
    if mistakes:
        verdict = "valid, but its VIP files have mistakes" if draft is None else "valid, but the draft has mistakes"
    if any(text.startswith(UNREAD) for _, text in mistakes):
        verdict = "its VIP files could not be read" if draft is None else "the draft could not be read"
    if obstacles:
        verdict = "the daemon would not start with it"
    out(
        f"{clean(str(path))}: {verdict} (node {clean(config.node.name) or 'named as the host'} at {config.node.bind}; "
        f"sources: {sources})"
    )
    return code
