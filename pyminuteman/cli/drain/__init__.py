"""``minuteman drain``, ``undrain`` and ``weight``: the verbs, and the progress of drains on all nodes."""
