"""Which health checks this node runs, and whose results count.

- ``targets`` and ``fallbacks`` select the checks, and ``running`` keeps them.
- ``verdicts`` and ``vip_verdicts`` decide whose results count. ``by_vip`` lets them redo a single VIP.
- ``admission``, ``objections``, ``reboots`` and ``roles`` decide when a backend may come in.
- ``long_failures`` marks those that are no last resort.
"""
