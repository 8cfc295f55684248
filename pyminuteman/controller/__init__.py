"""A node's control plane: from sources of VIPs to claims in the store, and from all claims to the IPVS table."""

from pyminuteman._util.lazy import keep_old_names

keep_old_names(__name__, {"node": "loop"})
