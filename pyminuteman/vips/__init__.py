"""VIPs: the model, labels, address allocation, policy, DNS, and resolution into IPVS services.

Programs may import what ``docs/reference/library.md`` names; other modules may change between releases.
"""
