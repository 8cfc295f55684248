"""Open connections: ``tracked_connections`` asks conntrack for them, and ``knocks`` resets them at both ends."""
