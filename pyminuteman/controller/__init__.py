"""A node's control plane: from sources of VIPs to claims in the store, and from all claims to the IPVS table.

Begin with ``controller``, which makes the decisions, and then read ``loop``, which carries them out. Data flows from
``claims/`` through ``backends/`` and ``operators/`` to ``kernel/``, and ``status/`` and ``events/`` report on it.
"""
