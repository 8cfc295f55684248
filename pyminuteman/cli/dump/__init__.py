"""``minuteman dump``: the verb, the parts of its archive, and how they are collected."""
