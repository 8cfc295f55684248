"""Turns changes of a node's state into events for :mod:`~pyminuteman.controller.event_log`."""
