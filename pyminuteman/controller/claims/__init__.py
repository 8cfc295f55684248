"""Claims: from this node's sources to the store, and from the store to every node.

- ``sources`` runs the sources and logs their ``mistakes``. ``own`` makes claims of them, and keeps out bad ``edits``.
- ``entries`` encodes claims, ``publisher`` writes those for which there is ``room``, and ``reader`` reads those of all nodes.
- ``delegation`` and ``yielding`` decide which nodes publish a registry that many read.
- ``absences`` shares what is left of a node after its lease, and ``deaths`` since when its host is dead. ``orphans`` decides
  what stays in use beside the ``live_claims``, and ``replacements`` follows the edits that end it.
- ``kept_addresses`` and ``former_tenures`` let a name keep its address.
"""
