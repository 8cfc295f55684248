"""``minuteman members``: the command group and its subcommands."""
