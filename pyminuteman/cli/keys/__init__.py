"""``minuteman keys``: the command group and its subcommands.

Keys are passed in files or on standard input, never as arguments, which other users can see.
"""

from typing import Final

import click

from pyminuteman.cli.groups import LazyGroup

VERBS: Final = {
    "status": ("pyminuteman.cli.keys.status", "Show which keys each node has, and which one it uses."),
    "rotate": ("pyminuteman.cli.keys.rotate", "Change the key of the whole cluster over ssh."),
    "generate": ("pyminuteman.cli.keys.files", "Create a key file."),
    "list": ("pyminuteman.cli.keys.files", "List the ids of the keys in a file."),
    "show": ("pyminuteman.cli.keys.files", "Print one secret key from a file."),
    "add": ("pyminuteman.cli.keys.files", "Add a key to a file, for decryption only."),
    "use": ("pyminuteman.cli.keys.files", "Choose the key of a file that is used for encryption."),
    "remove": ("pyminuteman.cli.keys.files", "Remove a key from a file."),
}

_BY_HAND: Final = """\b
To rotate keys by hand, finish each step on every node before the next,
and run 'minuteman reload' after each step:
  minuteman keys add FILE        create a key on one node, then copy it:
  minuteman keys show FILE ID | ssh OTHER minuteman keys add FILE --stdin
  minuteman keys use FILE ID     encrypt with the new key
  minuteman keys remove FILE ID  remove the old key
"""


@click.group("keys", cls=LazyGroup, table=VERBS, default_verb="status", epilog=_BY_HAND)
def group() -> None:
    """Manage the keys that the nodes of a cluster share. Without a subcommand, this shows which key each node uses."""
