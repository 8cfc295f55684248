"""Grades hosts and backends, and decides which failures may cost open connections.

- ``hosts`` grades the hosts, and ``grader`` the backends, with the help of ``suspects``, ``routed`` and ``drained``.
- ``cuts`` finds the failures that would cost connections, and ``isolation_check`` decides whether to believe them.
- ``view`` answers questions about one decision.
"""
