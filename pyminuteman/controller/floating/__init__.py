"""Floating addresses: one node at a time answers for an address of the LAN, so that machines without a node reach its VIPs.

- ``keeper`` finds the LANs, and a ``segment`` carries out the ``election`` on each, with the packets of ``host/floating/``.
- In an election, a node is the ``holder`` or a ``standby`` of each address.
- ``fitness`` says whether outside clients would be served here, from the ``services``, ``self_tests`` and ``firewall``.
- ``neighbours`` knows which hosts send replies back, so that their servers can see the clients' addresses.
- ``peers`` has the entries that nodes share, and ``report`` the problems with their fixes.

``node/tasks/floating_addresses.py`` tells the elections what the node knows, and gives the node its entries and its status.
"""
