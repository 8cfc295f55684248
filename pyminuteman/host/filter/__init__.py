"""The packet filter rules of the VIPs. ``firewall`` applies them as a ``step`` of set-up, through the one ``tool``.

- ``sets`` lists the VIPs, and ``marks`` their further ports.
  ``nft_table`` and ``nft_chains`` make the rules for nftables, and ``iptables_rules`` and ``clamp``
  for iptables. ``containers`` has those in Docker's chain.
- ``sources`` finds the routes on which masquerading would choose a wrong source address. ``source_rules`` keeps it up to date.
- ``watch`` notices changes by others, and ``found`` keeps the rules of a host without a daemon.
- ``shared_backends`` finds the VIPs that iptables cannot keep apart.

The rules of the second chance are in :mod:`pyminuteman.host.second_chance`.
"""
