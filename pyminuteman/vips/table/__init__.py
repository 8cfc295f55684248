"""The desired table of all VIPs. ``desired`` keeps it up to date, and yields a ``desired_state``.

- ``backend_index``, ``host_index``, ``name_records`` and ``sorted_map`` keep a change from costing more than its own VIPs.
- ``held_backends``, ``one_packet``, ``slow_start`` and ``together`` amend what a VIP resolves to.
- ``failures`` and ``state_times`` read the result: what fails, and since when.
"""
