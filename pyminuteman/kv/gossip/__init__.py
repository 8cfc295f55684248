"""The gossip engine of the store. ``trio_driver`` runs a ``replica`` on a membership, and ``persistence`` saves it.

- ``opening`` starts and ends a store, and ``blocking`` is its form without an event loop. ``first_sync`` says when it is ready.
- ``entries``, ``owners`` and ``owner_liveness`` keep each node's own entries.
- ``crdt``, ``shared`` and ``versions`` keep the shared values.
- ``replication`` finds differences with ``hashes``, and sends ``messages`` in the formats of ``codec`` and ``state_codec``.
"""
