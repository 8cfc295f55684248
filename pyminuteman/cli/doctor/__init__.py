"""``minuteman doctor``: the verb, and the options that it takes from the daemon's configuration."""
