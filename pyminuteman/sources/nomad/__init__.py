"""VIPs from the services in Nomad's own registry (docs/sources/nomad.md). All modules are internal.

Read ``source`` first. It asks Nomad, and ``events`` tells it which services have changed. ``answers`` parses what Nomad says,
and ``services`` remembers that and builds the VIPs.
"""
