"""Hosts, daemons and clients on a real kernel."""
