"""VIPs: what they are, who may claim them, and the IPVS services that they become. Begin with ``model``.

Each line uses only those below it:

- ``table/`` keeps the desired state of all VIPs, and ``resolution`` computes that of one.
- ``policy`` judges the ``claims`` that nodes make, and ``address_book`` gives each name its addresses.
- ``choosing/`` decides which backends are used, and ``naming/`` derives DNS names and addresses. ``ports`` is about VIPs
  that have several, and ``weights`` about those whose scheduler ignores them.
- ``settings``, ``check_document`` and ``shown`` read and show what people write, and ``check_files`` finds a check's files.
- ``model`` and ``health_check`` are the values.

``labels`` reads the labels of Mesos tasks.
Programs may import what ``docs/reference/library.md`` names; other modules may change between releases.
"""
