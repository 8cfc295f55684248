"""A node's control plane: from sources of VIPs to claims in the store, and from all claims to the IPVS table."""
