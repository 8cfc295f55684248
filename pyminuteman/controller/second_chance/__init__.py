"""Gives a refused or unanswered connection another backend.

- ``runner`` has the tasks. ``chances`` decides on each refusal, and ``withdrawals`` remembers the backends that have just gone.
- ``stale_flows`` finds the conntrack entries that are in the way, and ``nudges`` decides when a client repeats its SYN.
"""
