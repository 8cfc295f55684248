"""What a floating address needs of the kernel.

- ``lan`` finds its device, ``leases`` puts it there, and ``changes`` tells when to look again.
- ``wire`` carries the ``packets`` of ARP and NDP, and ``arp`` keeps the other hosts from answering.
- ``check`` and ``forwarding`` say whether this host can hold it.
"""
