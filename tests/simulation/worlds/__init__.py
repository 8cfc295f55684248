"""Simulations of whole nodes, and of one host's samples. ``docs/internals/simulation.md`` says how to run them.

- ``balancing``, ``definitions``, ``health_pages``, ``calm_days``, ``mixed_days`` and ``returns`` are the worlds, and
  ``checkers/`` judges them. They draw their VIPs from ``vip_sources`` and ``calm_vips``.
- ``cluster`` starts, stops and splits hosts. Each runs a ``daemon``, which ``stalls`` can freeze.
- ``machines`` has the servers and kernels, and ``answers`` connects the product's checks to them.
- ``look_alikes`` is a world of its own, with one ``sampling_host`` and its clients' ``conversations``.
- ``lan`` elects the holders of floating addresses, under the faults of ``lan_faults``.
- ``stores`` gives each simulated member a store, ``store_lives`` reopens and replaces them, and ``store_checkers`` judges them.
"""
