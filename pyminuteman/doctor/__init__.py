"""The checks of ``minuteman doctor`` that belong to no step of set-up. ``diagnosis`` runs them with those of the steps.

- ``rights``, ``clock`` and ``limits`` check the process and the kernel, and ``managers`` finds other users of IPVS.
- ``network_settings``, ``host_ports`` and ``reach`` check the network.
"""
