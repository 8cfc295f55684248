"""Faults of this host that make checks fail.

``host_faults`` judges what ``host_tables`` reads from the kernel, and ``this_host`` remembers the result.
"""
