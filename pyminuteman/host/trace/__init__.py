"""Finds where connections to a VIP are lost: by trying them (``tracing``), or from firewall rules alone (``forecast``)."""
