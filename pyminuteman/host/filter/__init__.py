"""The packet filter: the rules of the VIPs and the rule in Docker's chain, and the one way to run nft and iptables (``tool``).

The rules of the second chance are with the rest of it, in :mod:`pyminuteman.host.second_chance`.
"""
