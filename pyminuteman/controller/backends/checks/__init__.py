"""Which health checks this node runs, and whose results count.

- ``targets`` and ``fallbacks`` select the checks, and ``running`` keeps them.
- ``verdicts`` and ``vip_verdicts`` decide whose results count. ``by_vip`` lets them redo a single VIP.
- ``vacancies`` finds the checks that no claimant makes, and ``stand_ins`` has those that this node makes in its place.
- ``admission``, ``objections``, ``reboots`` and ``roles`` decide when a backend may come in.
- ``long_failures`` marks those that are no last resort, and ``doubtful_marks`` says which marks have no effect.
"""
