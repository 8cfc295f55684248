"""The cluster-wide progress of drains."""
