"""What a node shows to people and programs: functions from its status to the types of :mod:`pyminuteman.api.schema`.

- ``node``, ``vips`` and ``traffic`` make the responses. ``vip_state`` gives each VIP its state.
- ``since`` says when the state of a member or a backend began.
- ``problems/`` lists what does not work, and ``summary`` says that in a few words.
- ``not_balanced`` explains to a program why its VIPs do not work.
- ``targets`` finds what an operation names, and ``places`` the backends that this stands for.
- ``selection`` chooses the VIPs and backends that a listing is about.
"""
