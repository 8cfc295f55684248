"""What a floating address needs of the kernel: its LAN, packets of ARP and NDP, a lease, and two ARP settings."""
