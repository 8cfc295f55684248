"""Keeps the kernel's tables, and the host around them, equal to the desired state. Begin with ``reconciler``.

Each line uses only those below it:

- ``namespaces`` and ``own_ports`` run further reconcilers.
- ``reconciler`` is the loop of one table. Its ``reporter`` keeps the ``status``, with a ``histogram`` and the ``problems``.
- Beside it, ``host_follower``, ``rules_keeper``, ``route_watch`` and ``shortcuts`` keep the host in step. ``resets`` ends the
  connections that were cut, and ``flow_sweeper`` deletes ``stranded_flows``. Repairs slow down during ``fights``.
- ``sync`` makes one pass in a thread, in ``sync_steps``. It also carries out ``drained_ports``, ``trials`` and ``twins``.
- ``held_back`` and ``held_vips`` keep what must not go yet, unless ``consent`` finds ``intentions`` for it.
- ``ledger`` lists the services that are ours.
"""
