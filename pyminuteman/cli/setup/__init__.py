"""``minuteman init``, ``join`` and ``token``: they set a host up as a member of a cluster."""
