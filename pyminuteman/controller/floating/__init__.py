"""Floating addresses: one node at a time answers for an address of the LAN, so that machines without a node reach its VIPs."""
