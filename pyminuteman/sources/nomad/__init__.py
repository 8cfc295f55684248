"""VIPs from the services in Nomad's own registry (docs/sources/nomad.md). All modules are internal.

Read ``source`` first. It asks Nomad through ``api``, and ``events`` tells it what has changed. ``answers`` parses what Nomad
says. ``allocations`` knows where an instance is reached, ``located`` lists each service's, and ``services`` builds the VIPs.
"""
