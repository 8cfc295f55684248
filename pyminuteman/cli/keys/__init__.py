"""``minuteman keys``: the command group and its subcommands.

Keys are passed in files or on standard input, never as arguments, which other users can see.
"""

from __future__ import annotations

from typing import Final

import click

from pyminuteman.cli.groups import LazyGroup

VERBS: Final = {
    "status": ("pyminuteman.cli.keys.status", "Which node uses which key, and which others it holds."),
    "rotate": ("pyminuteman.cli.keys.rotate", "Change the key of the whole cluster, by ssh."),
    "generate": ("pyminuteman.cli.keys.files", "Make a key file."),
    "list": ("pyminuteman.cli.keys.files", "The ids of the keys in a file."),
    "show": ("pyminuteman.cli.keys.files", "Print a key of a file: the secret."),
    "add": ("pyminuteman.cli.keys.files", "Add a key to a file, to decrypt with."),
    "use": ("pyminuteman.cli.keys.files", "Encrypt with another key of a file."),
    "remove": ("pyminuteman.cli.keys.files", "Remove a key from a file."),
}

_BY_HAND: Final = """\b
A rotation by hand; each step on every node before the next, and 'minuteman reload' after each:
  minuteman keys add FILE        a new key, on one node; and from there to each other node:
  minuteman keys show FILE ID | ssh OTHER minuteman keys add FILE --stdin
  minuteman keys use FILE ID     encrypt with the new key
  minuteman keys remove FILE ID  forget the old key
"""


@click.group("keys", cls=LazyGroup, table=VERBS, default_verb="status", epilog=_BY_HAND)
def group() -> None:
    """The keys that the nodes of a cluster share. Without a command: which node uses which."""
