"""Turns changes of a node's state into events for :mod:`~pyminuteman.controller.event_log`.

- ``changes`` queues the changes of the desired state, and logs them within the limits of ``flood``.
- ``vip_messages`` words them, with ``edits`` and ``failure_history``. ``host_outages`` sums up those of one host.
- ``messages`` has the events about members and operators.
"""
