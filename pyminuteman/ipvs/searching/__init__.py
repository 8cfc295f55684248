"""Finds the connections of destinations that drain or are cut.

``search`` reads the kernel's list, or asks conntrack if ``tracked`` allows that. ``half_open`` and ``open_connections`` use it
to end drains, and ``cuts`` to find the clients that need a reset.
"""
