"""``minuteman check-config``: the verb, and what it finds out about this host."""
